#include "apis/apis.h"

#include <algorithm>
#include <ranges>
#include <utility>

#include "base/ids.h"

namespace ndp::apis {

Apis::Apis(const os::PartContext& context, const config::Settings& settings,
           const instances::Instances& instances, const cdi::ContainerRuntime& runtime)
    : settings_(settings),
      claims_(context, settings),
      agent_(context),
      gate_(context, settings, instances, runtime, claims_,
            [this](MonoTime blocked) { return WithheldFromPods(blocked); }),
      device_plugin_(context, settings, instances),
      dra_({context, settings, instances, claims_, agent_}) {}

void Apis::Start() {
  claims_.Start();
  agent_.Start(settings_.cluster.agent_dir);
  claims_.Read();
  agent_.Read();
  dra_.ListHolders();
  FollowOtherDriver();
  if (claims_.exists()) Decide();
  device_plugin_.Start();
}

void Apis::Decide() {
  FollowOtherDriver();
  const auto platform = machine_ == nullptr ? inventory::Platform::kUnknown : machine_->platform;
  dra_.Follow(gate_.Update(agent_.cluster(), platform, dra_.socket()), machine_);
}

void Apis::FollowOtherDriver() {
  const bool beside_driver = dra_.duties().beside_driver;
  if (claim_files_read_ && !beside_driver) return;
  // Without the registry we would never hear that those claims have ended.
  claim_files_read_ = !HasRegistry(settings_) || claims_.Adopt(beside_driver).ok();
}

std::optional<MonoTime> Apis::WithheldFromPods(MonoTime blocked) const {
  if (machine_ == nullptr) return std::nullopt;
  std::set<std::string> uuids;
  for (const inventory::Gpu& gpu : machine_->gpus) {
    uuids.insert(gpu.uuid);
    for (const inventory::MigDevice& mig : gpu.mig) uuids.insert(mig.uuid);
  }
  return device_plugin_.WithheldFrom(uuids, blocked);
}

// Without our socket for DRA, another instance would take the device plugin for a rival.
void Apis::Stop() {
  device_plugin_.Stop();
  dra_.Stop();
}

holders::Holders Apis::ReadHolders() {
  device_plugin_.ReadHolders();
  claims_.Read();
  agent_.Read();
  dra_.ListHolders();
  return holders();
}

holders::Holders Apis::holders() const {
  const holders::Holders pods = device_plugin_.holders();
  const ledger::PodNames& of_claims = dra_.holder_names();
  if (!of_claims.empty()) {
    names_ = of_claims;
    names_.insert(pods.names.begin(), pods.names.end());
  }
  return {.devices = pods.devices,
          .known = pods.known && claims_.known(),
          .names = of_claims.empty() ? pods.names : names_,
          .containers = pods.containers,
          .claims = dra_.claimed(),
          .checkpoint = pods.checkpoint};
}

// Without resources, the device plugin lists only what pods hold, as Unhealthy. So they can
// restart, and it leaves the kubelet when the last one has ended. For pods of another device
// plugin it must be told which names are ours.
resources::Inputs Apis::ForDevicePlugin(const resources::Inputs& in) {
  only_names_.resources.clear();
  for (const resources::Resource& resource : in.resources.resources) {
    if (dra_.duties().lists_devices) break;
    if (!std::ranges::all_of(std::views::keys(in.pods.Ids(resource.name)), IsOwnIdForm)) {
      only_names_.resources.push_back({.name = resource.name});
    }
  }
  return {.settings = in.settings,
          .machine = in.machine,
          .pods = in.pods,
          .resources = dra_.duties().lists_devices ? in.resources : only_names_,
          .conditions = in.conditions,
          .checkpoint = in.checkpoint};
}

void Apis::Check(const resources::Inputs& in, const cdi::Names* names,
                 const cdi::DriverAccess& access) {
  machine_ = in.machine;
  Decide();
  dra_.Check(in, access);
  device_plugin_.Check(ForDevicePlugin(in), names, access);
}

void Apis::Offer(const resources::Inputs& in, const ledger::Ledger& ledger, const cdi::Names& names,
                 const cdi::DriverAccess& access, bool awaits_pods) {
  device_plugin_.Offer(ForDevicePlugin(in), ledger, names, access, awaits_pods);
  dra_.Offer(in, ledger);
}

std::optional<MonoTime> Apis::WithheldFrom(const std::set<std::string>& uuids,
                                           MonoTime blocked) const {
  const auto from_pods = device_plugin_.WithheldFrom(uuids, blocked);
  if (!from_pods) return std::nullopt;
  return std::max(*from_pods, dra_.WithheldFrom(uuids, blocked));
}

Status Apis::Ready() const {
  NDP_TRY(device_plugin_.Ready());
  return dra_.Ready();
}

void Apis::Ping(const std::function<void()>& done) {
  device_plugin_.Ping([this, done] { dra_.Ping(done); });
}

std::vector<report::ResourceReport> Apis::Report(bool with_ids) const {
  std::vector<report::ResourceReport> all = dra_.Report(with_ids);
  for (report::ResourceReport& resource : device_plugin_.Report(with_ids)) {
    const auto same = std::ranges::find(all, resource.name, &report::ResourceReport::name);
    if (same == all.end()) {
      all.push_back(std::move(resource));
    } else {
      same->in_use += resource.in_use;
    }
  }
  return all;
}

Result<report::Preview> Apis::Preview(const std::string& resource, int count) const {
  return dra_.uses_dra() ? dra_.Preview(resource, count) : device_plugin_.Preview(resource, count);
}

}  // namespace ndp::apis
