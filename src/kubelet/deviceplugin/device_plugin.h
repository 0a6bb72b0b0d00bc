// The server side of the kubelet's device plugin API: one server for each resource, with its own
// socket and registration. Loop thread only.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "cdi/cdi_files.h"
#include "cdi/driver_access.h"
#include "deviceplugin/resource_server.h"
#include "deviceplugin/stored_answers.h"
#include "holders/holders.h"
#include "holders/pod_devices_reader.h"
#include "instances/instances.h"
#include "ledger/ledger.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/part_context.h"
#include "report/node_report.h"
#include "resources/inputs.h"

namespace ndp::deviceplugin {

class DevicePlugin {
 public:
  // `settings` and `instances` must always be those of the present update.
  DevicePlugin(os::PartContext deps, const config::Settings& settings,
               const instances::Instances& instances);
  DevicePlugin(const DevicePlugin&) = delete;
  DevicePlugin& operator=(const DevicePlugin&) = delete;

  void Start();
  // Ends all streams without a further list and removes the sockets.
  void Stop();
  holders::Holders ReadHolders();
  holders::Holders holders() const;
  // Reports the sources kPods, kKubelet and kAnswers.
  void Check(const resources::Inputs& in, const cdi::Names* names, const cdi::DriverAccess& access);
  // Sends a list to the kubelet for each resource that has changed.
  void Offer(const resources::Inputs& in, const ledger::Ledger& ledger, const cdi::Names& names,
             const cdi::DriverAccess& access, bool awaits_pods);
  // For an instance that withholds all devices. Sends each list again that another plugin has
  // replaced with one that has a Healthy device. Unless it `is_newest`, it leaves the list of an
  // instance that has registered later.
  void RestoreLists(bool is_newest);
  // See PodDevicesReader.
  std::optional<std::size_t> pod_count() const { return pod_devices_.pod_count(); }
  // Whether a kubelet that has started may still have to admit the pods that it had before.
  bool MayAdmitOldPods() const;
  bool offers() const { return !servers_.empty(); }
  // Some seconds after the kubelet has got them as Unhealthy: it may be admitting a pod.
  std::optional<MonoTime> WithheldFrom(const std::set<std::string>& uuids, MonoTime blocked) const;
  // Whether every resource is registered.
  Status Ready() const;
  void Ping(const std::function<void()>& done);
  std::vector<report::ResourceReport> Report(bool with_ids) const;
  Result<report::Preview> Preview(const std::string& resource, int count) const;

  // Whether some devices are withheld because pods hold them.
  bool waits_for_pods() const { return waits_for_pods_; }
  // By resource.
  const std::map<std::string, std::unique_ptr<ResourceServer>, std::less<>>& servers() const {
    return servers_;
  }

 private:
  void WatchSockets();
  std::vector<Condition> FindOtherPlugins(const resources::Inputs& in);
  void CheckSecondPlugins(const resources::Inputs& in, std::vector<Condition>& conditions) const;
  void CheckStoredAnswers(const resources::Inputs& in, const cdi::Names& names,
                          const cdi::DriverAccess& access);
  // Sends the list of one resource again, so that the kubelet writes its checkpoint.
  void RepeatList();
  // The resources to serve: also those that are not offered any more, without devices.
  std::vector<resources::Resource> ResourcesOf(const resources::Inputs& in) const;
  // What the kubelet gets for this resource now.
  Resource Describe(const resources::Inputs& in, const ledger::Ledger& ledger,
                    const resources::Resource& resource, const cdi::Names& names,
                    const cdi::DriverAccess& access);
  void Serve(const config::Plugin& settings, Resource resource);
  void Retire(const std::string& name);

  os::PartContext deps_;
  const config::Settings& settings_;
  const instances::Instances& instances_;
  holders::PodDevicesReader pod_devices_;
  std::map<std::string, std::unique_ptr<ResourceServer>, std::less<>> servers_;
  std::map<std::string, std::string> refused_;  // resources that are not served, and why
  bool waits_for_pods_ = false;
  std::uint64_t restored_after_ = 0;  // checkpoints_read() at the last RestoreLists
  StoredAnswers stored_answers_;
  std::optional<MonoTime> registered_since_;  // of any resource

  std::shared_ptr<const inventory::MachineState> scored_;  // what scores_ are made of
  std::shared_ptr<const resources::PairScores> scores_;

  std::unique_ptr<os::DirectoryWatch> socket_watch_;  // null before Offer
  os::EventLoop::Handle poll_timer_;
  std::optional<MonoTime> next_leave_;  // when an id may be removed from its list
  os::EventLoop::Handle leave_timer_;
};

}  // namespace ndp::deviceplugin
