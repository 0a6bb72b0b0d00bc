#include "app/front_ends.h"

#include <algorithm>
#include <ranges>
#include <utility>

#include "base/ids.h"

namespace ndp::app {

void FrontEnds::Start() {
  dra_.Start();
  device_plugin_.Start();
}

// Without our socket for DRA, another instance would take the device plugin for a rival.
void FrontEnds::Stop() {
  device_plugin_.Stop();
  dra_.Stop();
}

frontend::Holders FrontEnds::ReadHolders() {
  device_plugin_.ReadHolders();
  dra_.ReadHolders();
  return holders();
}

frontend::Holders FrontEnds::holders() const {
  const frontend::Holders pods = device_plugin_.holders();
  const frontend::Holders claims = dra_.holders();
  if (!claims.names.empty()) {
    names_ = claims.names;
    names_.insert(pods.names.begin(), pods.names.end());
  }
  return {.devices = pods.devices,
          .known = pods.known && claims.known,
          .names = claims.names.empty() ? pods.names : names_,
          .containers = pods.containers,
          .claims = claims.claims};
}

// Without resources, the device plugin lists only what pods hold, as Unhealthy. So they can
// restart, and it leaves the kubelet when the last one has ended. For pods of another device
// plugin it must be told which names are ours.
resources::Inputs FrontEnds::ForDevicePlugin(const resources::Inputs& in) {
  only_names_.resources.clear();
  for (const resources::Resource& resource : in.resources.resources) {
    if (dra_.allows_device_plugin()) break;
    if (!std::ranges::all_of(std::views::keys(in.pods.Ids(resource.name)), IsOwnIdForm)) {
      only_names_.resources.push_back({.name = resource.name});
    }
  }
  return {.settings = in.settings,
          .machine = in.machine,
          .pods = in.pods,
          .resources = dra_.allows_device_plugin() ? in.resources : only_names_,
          .conditions = in.conditions};
}

void FrontEnds::Check(const resources::Inputs& in, const cdi::Names* names,
                      const cdi::DriverAccess& access) {
  dra_.Check(in, names, access);
  device_plugin_.Check(ForDevicePlugin(in), names, access);
}

void FrontEnds::Offer(const resources::Inputs& in, const ledger::Ledger& ledger,
                      const cdi::Names& names, const cdi::DriverAccess& access, bool awaits_pods) {
  device_plugin_.Offer(ForDevicePlugin(in), ledger, names, access, awaits_pods);
  dra_.Offer(in, ledger, names, access, awaits_pods);
}

std::optional<MonoTime> FrontEnds::WithheldFrom(const std::set<std::string>& uuids,
                                                MonoTime blocked) const {
  const auto from_pods = device_plugin_.WithheldFrom(uuids, blocked);
  const auto from_claims = dra_.WithheldFrom(uuids, blocked);
  return from_pods && from_claims ? std::max(from_pods, from_claims) : std::nullopt;
}

Status FrontEnds::Ready() const {
  NDP_TRY(device_plugin_.Ready());
  return dra_.Ready();
}

void FrontEnds::Ping(const std::function<void()>& done) {
  device_plugin_.Ping([this, done] { dra_.Ping(done); });
}

std::vector<report::ResourceReport> FrontEnds::Report(bool with_ids) const {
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

Result<report::Preview> FrontEnds::Preview(const std::string& resource, int count) const {
  return dra_.uses_dra() ? dra_.Preview(resource, count) : device_plugin_.Preview(resource, count);
}

}  // namespace ndp::app
