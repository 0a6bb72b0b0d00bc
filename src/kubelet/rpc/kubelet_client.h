// The plugin as a client of the kubelet: connects to it, and asks which devices pods hold.
#pragma once

#include <cstddef>
#include <filesystem>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"
#include "os/unique_fd.h"
#include "resources/pod_devices.h"

namespace grpc {
class Channel;
}

namespace ndp::rpc {

// `kubelet` is an open connection. `max_bytes` limits the size of an answer.
std::shared_ptr<grpc::Channel> KubeletChannel(os::UniqueFd kubelet, int max_bytes = 4 << 20);

struct PodList {
  resources::PodDevices devices;
  std::size_t pods = 0;  // also those without devices
  // Kubelets do from 1.34 on; nothing else here tells their age. Not set if it was not tried.
  std::optional<bool> serves_get = {};
};

// Asks the kubelet's pod resources API which devices pods hold. Any thread; `done` is called once,
// on any thread. The question also makes the kubelet forget what ended pods held, which it
// otherwise does only when a pod asks for a device.
void ListPodDevices(const std::filesystem::path& socket, bool try_get,
                    std::move_only_function<void(Result<PodList>)> done);

// A pod that has not ended.
struct PodClaims {
  std::string name;  // "namespace/name"
  // One for each container and claim.
  struct Use {
    std::string claim_namespace, claim_name;
    std::vector<std::string> cdi_devices;  // empty until the claim is prepared
  };
  std::vector<Use> uses;
};
// In the same way: all pods, also those without claims.
void ListPodClaims(const std::filesystem::path& socket,
                   std::move_only_function<void(Result<std::vector<PodClaims>>)> done);

}  // namespace ndp::rpc
