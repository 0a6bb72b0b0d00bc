// The plugin as a client of the kubelet: connects to it, and asks which devices pods hold.
#pragma once

#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <string>

#include "base/result.h"
#include "os/unique_fd.h"
#include "resources/pod_devices.h"

namespace grpc {
class Channel;
}

namespace ndp::rpc {

// `kubelet` is an open connection. `max_bytes` limits the size of an answer.
std::shared_ptr<grpc::Channel> KubeletChannel(os::UniqueFd kubelet, int max_bytes = 4 << 20);

// Asks the kubelet's pod resources API which devices pods hold. Any thread; `done` is called once,
// on any thread. The question also makes the kubelet forget what ended pods held, which it
// otherwise does only when a pod asks for a device.
void ListPodDevices(const std::filesystem::path& socket,
                    std::move_only_function<void(Result<resources::PodDevices>)> done);
// In the same way: how many containers use each claim, by its "namespace/name".
void CountClaimUsers(const std::filesystem::path& socket,
                     std::move_only_function<void(Result<std::map<std::string, int>>)> done);

}  // namespace ndp::rpc
