#include "cdi/driver_access.h"

#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <iterator>
#include <optional>
#include <utility>

#include "base/ids.h"
#include "base/log.h"
#include "base/text.h"
#include "cdi/build.h"
#include "cdi/device_nodes.h"
#include "cdi/libraries.h"
#include "cdi/memory_limits.h"

namespace ndp::cdi {

namespace {

bool CanWriteBelow(std::filesystem::path directory) {
  while (directory.has_relative_path() && ::access(directory.c_str(), F_OK) != 0) {
    directory = directory.parent_path();
  }
  return directory.empty() || ::access(directory.c_str(), W_OK) == 0;
}

}  // namespace

std::vector<Condition> FindLacks(const config::Settings& settings,
                                 const inventory::MachineState& machine, const NodeFacts& facts,
                                 config::Api api) {
  const Delivery delivery = ChooseDelivery(settings, facts, api);
  std::vector<Condition> lacks = delivery.Lacks();
  const os::HostFs driver(settings.common.driver_root_ctr_path);
  const os::HostFs host(settings.common.host_root);
  const CdiOptions options = OptionsFrom(settings, delivery);
  std::string trouble;
  if (delivery.uses(config::DeviceListStrategy::kDriverMounts)) {
    const auto mounts = BuildDriverMounts({options, driver, host}, machine, {});
    if (!mounts.ok()) trouble = mounts.error().message();
  } else if (delivery.uses_only_cdi()) {
    trouble = CanWriteBelow(settings.cdi.spec_dir)
                  ? Build(options, machine, driver, host).gpu_trouble
                  : "CDI files cannot be written to " + settings.cdi.spec_dir;
  }
  if (!trouble.empty()) {
    lacks.push_back({.reason = Reason::kNoCdiEntry, .message = trouble, .blocks = true});
  }
  return lacks;
}

const DriverAccess& DriverAccessFinder::Update(const resources::Inputs& in,
                                               std::shared_ptr<const NodeFacts> facts,
                                               bool uses_dra) {
  if (facts != reasons_.facts || access_.known_mounts != nullptr || access_.needs_cdi_files ||
      access_.delivery.may_change)
    ReadStoredAnswers(in);
  const os::HostFs plugins(in.settings.plugin.socket_dir);
  Reasons reasons{
      .facts = std::move(facts),
      .uses_dra = uses_dra,
      .pods_have_mounts = pods_have_mounts_,
      .pods_have_cdi_names = pods_have_cdi_names_,
      .has_plugin_directory = plugins.IsDirectory("/"),
      .has_links = plugins.Exists(kCudaLinksDirectory),
      .answers = uses_dra ? GpuAnswers::kAll : HowGpusAnswer(*in.machine, in.conditions)};
  if (reasons != reasons_ || (access_.known_mounts != nullptr && access_.known_mounts->empty())) {
    reasons_ = std::move(reasons);
    Decide(in);
    reasons_.has_links = plugins.Exists(kCudaLinksDirectory);
  }
  std::vector<Condition> conditions = lacks_;
  has_seen_nodes_ = has_seen_nodes_ || !in.machine->device_nodes.empty();
  std::ranges::move(FindMissingNodes(in, access_.in_use(), has_seen_nodes_),
                    std::back_inserter(conditions));
  std::ranges::move(CheckLegacyHook(in, access_.delivery, reasons_.answers),
                    std::back_inserter(conditions));
  // Without devices nothing is handed out, so nothing is missing.
  if (in.resources.resources.empty()) conditions.clear();
  in.conditions.Report(ConditionSource::kDriverFiles, std::move(conditions));
  return access_;
}

void DriverAccessFinder::Decide(const resources::Inputs& in) {
  const std::pair before(access_.in_use().name(), access_.in_use().why);
  ++access_.version;
  access_.uses_dra = reasons_.uses_dra;
  access_.of_claims = ChooseDelivery(in.settings, *reasons_.facts, config::Api::kDra);
  const Delivery& delivery = access_.delivery =
      AvoidLegacyHook(in, ChooseDelivery(in.settings, *reasons_.facts), reasons_.answers);
  if (const std::pair now(access_.in_use().name(), access_.in_use().why); now != before) {
    log::Info("device list strategy chosen", {{"strategy", now.first}, {"why", now.second}});
  }
  const bool by_mounts = delivery.uses(config::DeviceListStrategy::kDriverMounts);
  // With NVIDIA's other strategies, we may not see the driver's files on the node.
  access_.needs_cdi_files =
      delivery.uses_cdi() || (pods_have_cdi_names_ && (delivery.may_change || by_mounts));
  access_.render_nodes.clear();
  access_.profiles.clear();
  if (by_mounts || (delivery.may_change && pods_have_mounts_)) {
    FindMounts(in, by_mounts);
  } else {
    access_.known_mounts = nullptr;
  }
  access_.mounts = by_mounts ? access_.known_mounts : nullptr;
  access_.device_nodes = by_mounts ? extra_nodes_ : std::vector<std::string>();

  lacks_ = access_.in_use().Lacks();
  // The plugin of the selftest serves no kubelet, so no runtime gets its answers.
  if (in.settings.plugin.kubelet_socket.empty() && !access_.uses_dra) lacks_.clear();
  if (by_mounts) lacks_.insert(lacks_.end(), conditions_.begin(), conditions_.end());
  access_.cdi_options = access_.needs_cdi_files ? OptionsFrom(in.settings, delivery) : CdiOptions();
  if (access_.cdi_options.by_mounts) {
    const CudaLinks links = ProvideCudaLinks(in.settings, access_.cdi_options, *in.machine);
    access_.cdi_options.own_mounts = links.mounts;
    if (delivery.uses_cdi()) {
      access_.profiles = links.profiles;
      std::ranges::move(links.Warnings(), std::back_inserter(lacks_));
    }
  }
}

void DriverAccessFinder::ReadStoredAnswers(const resources::Inputs& in) {
  if (in.pods == pods_) return;
  pods_ = in.pods;
  pods_have_mounts_ = pods_have_cdi_names_ = access_.pods_have_limits = false;
  for (const resources::CheckpointEntry& entry : in.checkpoint.entries) {
    if (!entry.answer) continue;
    // The message has its strings as they are.
    const std::string& answer = *entry.answer;
    pods_have_mounts_ = pods_have_mounts_ || answer.contains(kMountedCuda);
    pods_have_cdi_names_ = pods_have_cdi_names_ || answer.contains(kVendor);
    access_.pods_have_limits |= std::ranges::any_of(entry.ids, [&answer](const std::string& id) {
      return NamesShares(answer, StripReplica(id));
    });
  }
}

void DriverAccessFinder::FindMounts(const resources::Inputs& in, bool are_offered) {
  Basis basis{.machine = in.machine,
              .options = OptionsFrom(in.settings),
              .driver_root = in.settings.common.driver_root_ctr_path,
              .host_root = in.settings.common.host_root};
  basis.options.disabled_hooks.emplace("all");
  basis.links = ProvideCudaLinks(in.settings, basis.options, *in.machine);
  basis.options.own_mounts = basis.links.mounts;
  if (access_.known_mounts == nullptr || basis != basis_ || searched_.MayHaveChanged()) {
    basis_ = std::move(basis);
    searched_.Record([this] { SearchMounts(); });
  }
  if (are_offered && !in.settings.cdi.disabled_hooks.contains(kProfileHook)) {
    access_.profiles = basis_.links.profiles;
    access_.render_nodes = render_nodes_;
  }
}

void DriverAccessFinder::SearchMounts() {
  const os::HostFs driver(basis_.driver_root);
  const os::HostFs host(basis_.host_root);
  const Discovery discovery(basis_.options, driver, host);
  const ExtraClasses extras = DiscoverExtraClasses(discovery);
  render_nodes_.clear();
  for (const inventory::Gpu& gpu : basis_.machine->gpus) {
    render_nodes_[gpu.uuid] = RenderNodes(discovery, gpu);
  }
  auto found = BuildDriverMounts(discovery, *basis_.machine, extras);
  conditions_ = OptionalProblems(extras, discovery.warnings());
  extra_nodes_.clear();
  std::vector<Mount> mounts;
  if (!found.ok()) {
    conditions_.push_back({.reason = Reason::kNoDriverMounts,
                           .message = found.error().message(),
                           .next_step = StepForLibraries(found.error()),
                           .blocks = true});
  } else {
    mounts = *std::move(found);
    std::ranges::move(basis_.links.Warnings(), std::back_inserter(conditions_));
    for (const auto& [device_class, edits] : extras) {
      for (const DeviceNode& node : edits.device_nodes) extra_nodes_.push_back(node.path);
    }
  }
  if (access_.known_mounts == nullptr || *access_.known_mounts != mounts) {
    access_.known_mounts = std::make_shared<const std::vector<Mount>>(std::move(mounts));
  }
}

}  // namespace ndp::cdi
