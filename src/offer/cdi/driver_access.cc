#include "cdi/driver_access.h"

#include <algorithm>
#include <iterator>
#include <optional>
#include <utility>

#include "base/log.h"
#include "base/text.h"
#include "cdi/device_nodes.h"

namespace ndp::cdi {

const DriverAccess& DriverAccessFinder::Update(const resources::Inputs& in, bool uses_dra) {
  const Delivery before =
      std::exchange(access_.delivery,
                    ChooseDelivery(in.settings, facts_.Read(in.settings, in.machine->platform)));
  const Delivery& delivery = access_.delivery;
  if (delivery.strategies != before.strategies || delivery.why != before.why) {
    log::Info("device list strategy chosen",
              {{"strategy", delivery.name()}, {"why", delivery.why}});
  }
  if (delivery.is_auto) ReadStoredAnswers(in);
  access_.needs_cdi_files = delivery.uses_cdi() || (delivery.is_auto && pods_have_cdi_names_);
  const bool by_mounts = delivery.uses(config::DeviceListStrategy::kDriverMounts);
  access_.render_nodes.clear();
  access_.profiles.clear();
  if (by_mounts || (delivery.is_auto && pods_have_mounts_)) {
    FindMounts(in, by_mounts);
  } else {
    access_.known_mounts = nullptr;
  }
  access_.mounts = by_mounts ? access_.known_mounts : nullptr;
  access_.device_nodes = by_mounts ? extra_nodes_ : std::vector<std::string>();

  std::vector<Condition> conditions =
      uses_dra ? ChooseDelivery(in.settings, delivery.facts, config::Api::kDra).Lacks()
               : delivery.Lacks();
  // The plugin of the selftest serves no kubelet, so no runtime gets its answers.
  if (in.settings.plugin.kubelet_socket.empty() && !uses_dra) conditions.clear();
  if (by_mounts) conditions.insert(conditions.end(), conditions_.begin(), conditions_.end());
  access_.cdi_options = access_.needs_cdi_files ? OptionsFrom(in.settings, delivery) : CdiOptions();
  if (access_.cdi_options.by_mounts) {
    const CudaLinks links = ProvideCudaLinks(in.settings, access_.cdi_options, *in.machine);
    access_.cdi_options.own_mounts = links.mounts;
    if (delivery.uses_cdi()) {
      access_.profiles = links.profiles;
      std::ranges::move(links.Warnings(), std::back_inserter(conditions));
    }
  }
  has_seen_nodes_ = has_seen_nodes_ || !in.machine->device_nodes.empty();
  std::ranges::move(FindMissingNodes(in, delivery, has_seen_nodes_),
                    std::back_inserter(conditions));
  // Without devices nothing is handed out, so nothing is missing.
  if (in.resources.resources.empty()) conditions.clear();
  in.conditions.Report(ConditionSource::kDriverFiles, std::move(conditions));
  return access_;
}

void DriverAccessFinder::ReadStoredAnswers(const resources::Inputs& in) {
  if (in.pods == pods_) return;
  const auto entries = resources::ParseCheckpointEntries(
      resources::ReadCheckpoint(in.settings.plugin.socket_dir).value_or(""));
  if (!entries.ok()) return;  // CheckpointUnreadable says so
  pods_ = in.pods;
  pods_have_mounts_ = pods_have_cdi_names_ = false;
  for (const resources::CheckpointEntry& entry : *entries) {
    // The message has its strings as they are.
    const std::string answer = FromBase64(entry.answer).value_or("");
    pods_have_mounts_ = pods_have_mounts_ || answer.contains(kMountedCuda);
    pods_have_cdi_names_ = pods_have_cdi_names_ || answer.contains(kVendor);
  }
}

void DriverAccessFinder::FindMounts(const resources::Inputs& in, bool are_offered) {
  const os::HostFs driver(in.settings.common.driver_root_ctr_path);
  const os::HostFs host(in.settings.common.host_root);
  Basis basis{.machine = in.machine, .options = OptionsFrom(in.settings)};
  const Discovery discovery(basis.options, driver, host);
  basis.extras = DiscoverExtraClasses(discovery);
  basis.options.disabled_hooks.emplace("all");
  const CudaLinks links = ProvideCudaLinks(in.settings, basis.options, *in.machine);
  basis.options.own_mounts = links.mounts;
  basis.links_error = links.error;
  if (are_offered) {
    access_.profiles = links.profiles;
    for (const inventory::Gpu& gpu : in.machine->gpus) {
      access_.render_nodes[gpu.uuid] = RenderNodes(discovery, gpu);
    }
  }
  const bool found_before = access_.known_mounts != nullptr && !access_.known_mounts->empty();
  if (basis == basis_ && found_before) return;

  auto found = BuildDriverMounts(discovery, *in.machine, basis.extras);
  conditions_ = OptionalProblems(basis.extras, discovery.warnings());
  extra_nodes_.clear();
  std::vector<Mount> mounts;
  if (!found.ok()) {
    conditions_.push_back(
        {.reason = Reason::kNoDriverMounts, .message = found.error().message(), .blocks = true});
  } else {
    mounts = *std::move(found);
    std::ranges::move(links.Warnings(), std::back_inserter(conditions_));
    for (const auto& [device_class, edits] : basis.extras) {
      for (const DeviceNode& node : edits.device_nodes) extra_nodes_.push_back(node.path);
    }
  }
  if (access_.known_mounts == nullptr || *access_.known_mounts != mounts) {
    access_.known_mounts = std::make_shared<const std::vector<Mount>>(std::move(mounts));
  }
  basis_ = std::move(basis);
}

}  // namespace ndp::cdi
