// Offers the node's resources to the kubelet: one server for each resource, with its own socket and
// registration. Loop thread only.
#pragma once

#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>

#include "base/clock.h"
#include "base/result.h"
#include "cdi/cdi_files.h"
#include "cdi/driver_access.h"
#include "deviceplugin/resource_server.h"
#include "deviceplugin/stored_answers.h"
#include "instances/instances.h"
#include "ledger/ledger.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/part_context.h"
#include "resources/inputs.h"

namespace ndp::deviceplugin {

class DevicePlugin {
 public:
  // `instances` is new in each update.
  DevicePlugin(os::PartContext deps, const instances::Instances& instances);
  DevicePlugin(const DevicePlugin&) = delete;
  DevicePlugin& operator=(const DevicePlugin&) = delete;

  // For the source "kubelet". Call it before the ledger is built.
  std::vector<Condition> FindOtherPlugins(const resources::Inputs& in);
  // Reports the source "answers". Call it after the CDI files are written, before the ledger.
  void CheckStoredAnswers(const resources::Inputs& in, const cdi::Names& names,
                          const cdi::DriverAccess& access);
  // Sends a list to the kubelet for each resource that has changed.
  void Update(const resources::Inputs& in, const ledger::Ledger& ledger, const cdi::Names& names,
              const cdi::DriverAccess& access);
  // Looks for changes without an event. A few times a minute is enough.
  void Poll();
  // Sends the list of one resource again, so that the kubelet writes its checkpoint.
  void RepeatList();
  // Ends all streams without a further list and removes the sockets.
  void Stop();

  // Whether some devices are withheld because pods hold them.
  bool waits_for_pods() const { return waits_for_pods_; }
  // From when on the checkpoint has every pod that got one of these GPUs or MIG devices, which are
  // Unhealthy since `blocked`. Not set until the kubelet has got that list.
  std::optional<MonoTime> AdmissionsEnd(const std::set<std::string>& uuids, MonoTime blocked) const;
  // By resource.
  const std::map<std::string, std::unique_ptr<ResourceServer>, std::less<>>& servers() const {
    return servers_;
  }
  // The lists and registrations.
  std::vector<report::ResourceReport> Report(const resources::PodDevices& pods,
                                             bool with_ids) const;
  // What a pod would get that requests `count` devices now. An empty `resource` means the usual
  // one.
  Result<report::Preview> Preview(const resources::PodDevices& pods, const std::string& resource,
                                  int count) const;
  // Whether every resource is registered, or why not.
  Status Ready() const;
  // Calls back when the threads of all servers have answered.
  void Ping(const std::function<void()>& done);

 private:
  void WatchDirectories(const resources::Inputs& in);
  // The resources to serve: also those that are not offered any more, without devices.
  std::vector<resources::Resource> ResourcesOf(const resources::Inputs& in) const;
  // What the kubelet gets for this resource now.
  Resource Describe(const resources::Inputs& in, const ledger::Ledger& ledger,
                    const resources::Resource& resource, const cdi::Names& names,
                    const cdi::DriverAccess& access);
  void Serve(const config::Plugin& settings, Resource resource);
  void Retire(const std::string& name);

  os::PartContext deps_;
  const instances::Instances& instances_;
  std::map<std::string, std::unique_ptr<ResourceServer>, std::less<>> servers_;
  std::map<std::string, std::string> refused_;  // resources that are not served, and why
  bool waits_for_pods_ = false;
  StoredAnswers stored_answers_;
  std::optional<MonoTime> registered_since_;  // of any resource

  std::shared_ptr<const inventory::MachineState> scored_;  // what scores_ are made of
  std::shared_ptr<const resources::PairScores> scores_;

  std::unique_ptr<os::DirectoryWatch> socket_watch_;  // null before Update
  std::map<std::filesystem::path, std::unique_ptr<os::DirectoryWatch>> mps_watches_;
  std::optional<MonoTime> next_leave_;  // when an id may be removed from its list
  os::EventLoop::Handle leave_timer_;
};

}  // namespace ndp::deviceplugin
