// All that the rest of the program knows of the kubelet. It owns the device plugin, DRA and the
// gate between them. Only one API offers devices, but the holders of both count. Loop thread only.
//
// Each update calls ReadHolders, Check and Offer, in this order. If something changes at the
// kubelet, it asks for an update.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "apis/api_gate.h"
#include "deviceplugin/device_plugin.h"
#include "draplugin/agent_link.h"
#include "draplugin/dra_plugin.h"
#include "draplugin/duties.h"
#include "holders/claim_store.h"
#include "holders/holders.h"

namespace ndp::apis {

class Apis {
 public:
  // `settings`, `instances` and `runtime` must always be those of the present update.
  Apis(const os::PartContext& context, const config::Settings& settings,
       const instances::Instances& instances, const cdi::ContainerRuntime& runtime);
  Apis(const Apis&) = delete;
  Apis& operator=(const Apis&) = delete;

  // Listens for DRA at once if the node has used it: Unprepare must not wait for the driver.
  void Start();
  // Leaves the kubelet without telling it that devices are gone.
  void Stop();

  holders::Holders ReadHolders();
  // As they were last read. Check may change the claims.
  holders::Holders holders() const;

  // Reports the conditions of both APIs, for the ledger. `names`: null while CDI files are missing.
  void Check(const resources::Inputs& in, const cdi::Names* names, const cdi::DriverAccess& access);
  // Tells the kubelet or the scheduler which devices it may hand out, if that has changed, and
  // answers Prepare. `awaits_pods`: the caller waits until pods end, so the holders must be kept up
  // to date.
  void Offer(const resources::Inputs& in, const ledger::Ledger& ledger, const cdi::Names& names,
             const cdi::DriverAccess& access, bool awaits_pods);
  // See DevicePlugin. With DRA, only the newer agent writes the slices.
  void RestoreLists(bool is_newest) { device_plugin_.RestoreLists(is_newest); }
  // All pods on the node, with either API. See PodDevicesReader.
  std::optional<std::size_t> pod_count() const { return device_plugin_.pod_count(); }
  // See DevicePlugin.
  bool MayAdmitOldPods() const { return device_plugin_.MayAdmitOldPods(); }
  // Whether any resource is offered now.
  bool offers() const { return device_plugin_.offers() || dra_.offers(); }
  // Whether the node has chosen Dynamic Resource Allocation.
  bool uses_dra() const { return dra_.uses_dra(); }
  // See ApiGate.
  config::Api ApiWith(const config::Settings& settings, inventory::Platform platform) const {
    return gate_.ApiWith(settings, agent_.cluster(), platform);
  }
  // Not set unless the GPU is offered by memory.
  std::optional<report::MemoryShares> MemorySharesOf(const std::string& uuid) const {
    return dra_.MemorySharesOf(uuid);
  }
  // Without the names of the resources.
  report::ApiChange DescribeApi() const { return gate_.Describe(); }

  // From when on no pod can get one of these GPUs or MIG devices without being among the holders.
  // They are blocked since `blocked`. Not set until the kubelet knows that.
  std::optional<MonoTime> WithheldFrom(const std::set<std::string>& uuids, MonoTime blocked) const;

  // Whether the kubelet has all resources, or why not.
  Status Ready() const;
  // Calls back when all threads that answer the kubelet have shown that they run.
  void Ping(const std::function<void()>& done);
  // See DraPlugin. The calls of the device plugin never wait.
  void HandOverCalls(const std::function<void()>& done) { dra_.HandOverCalls(done); }

  // For people: what is offered.
  std::vector<report::ResourceReport> Report(bool with_ids) const;
  // What a pod would get that requests `count` devices now. An empty `resource` means the usual
  // one.
  Result<report::Preview> Preview(const std::string& resource, int count) const;

 private:
  // Asks the gate what this instance may do, and tells DRA.
  void Decide();
  // Not at other times than the start and beside another driver: then a file without a claim is one
  // that an instance is about to remove.
  void FollowOtherDriver();
  std::optional<MonoTime> WithheldFromPods(MonoTime blocked) const;
  resources::Inputs ForDevicePlugin(const resources::Inputs& in);

  const config::Settings& settings_;
  holders::ClaimStore claims_;
  draplugin::AgentLink agent_;
  ApiGate gate_;
  deviceplugin::DevicePlugin device_plugin_;
  draplugin::DraPlugin dra_;
  std::shared_ptr<const inventory::MachineState> machine_;  // null before the first Check
  bool claim_files_read_ = false;
  resources::Resources only_names_;  // of the last ForDevicePlugin
  mutable ledger::PodNames names_;   // of both; only used while there are claims
};

}  // namespace ndp::apis
