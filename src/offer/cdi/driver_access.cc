#include "cdi/driver_access.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <filesystem>
#include <iterator>
#include <utility>

#include "base/log.h"
#include "cdi/device_nodes.h"
#include "cdi/driver_mounts.h"
#include "config/enum_names.h"
#include "driver/injection.h"

namespace ndp::cdi {
namespace {

using config::DeviceListStrategy;
using inventory::Platform;

constexpr std::string_view kDriverMounts = config::Name(DeviceListStrategy::kDriverMounts);

// Why containers get the driver from NVIDIA's runtime; empty if they do not. A runtime treats all
// pods alike, so our own container shows what others get.
std::string ReasonForRuntime(const inventory::MachineState& machine, const os::HostFs& driver,
                             const os::HostFs& host) {
  if (machine.platform == Platform::kTegra || machine.platform == Platform::kWsl) {
    return fmt::format("on platform {} only NVIDIA's container runtime brings the driver",
                       inventory::PlatformName(machine.platform));
  }
  const std::string mounts = host.Read("/proc/self/mountinfo").value_or("");
  const std::filesystem::path host_directories[] = {driver.root(), host.root()};
  const std::string library = driver::InjectedLibrary(mounts, host_directories);
  if (library.empty()) return "";
  return fmt::format("a container runtime has put the driver into the plugin's container: {}",
                     library);
}

// The strategy, and why it is used.
std::pair<std::string, std::string> ChooseStrategy(const resources::Inputs& in,
                                                   const os::HostFs& driver,
                                                   const os::HostFs& host) {
  const config::Plugin& plugin = in.settings.plugin;
  if (!plugin.uses(DeviceListStrategy::kAuto)) {
    std::vector<std::string_view> names;
    for (const auto strategy : plugin.device_list_strategies) {
      names.push_back(config::Name(strategy));
    }
    return {fmt::format("{}", fmt::join(names, ", ")), "configured"};
  }
  const std::string runtime = ReasonForRuntime(*in.machine, driver, host);
  if (!runtime.empty()) return {std::string(config::Name(DeviceListStrategy::kEnvvar)), runtime};
  return {std::string(kDriverMounts),
          "no container runtime has put the driver into the plugin's container"};
}

}  // namespace

std::string ToolkitVersion(const os::HostFs& root) {
  constexpr std::string_view kLibrary = "libnvidia-container.so.";
  for (const char* directory :
       {"local/nvidia/toolkit", "lib/x86_64-linux-gnu", "lib/aarch64-linux-gnu", "lib64"}) {
    const std::string link =
        fmt::format("{}/usr/{}/{}1", root.root().native(), directory, kLibrary);
    std::error_code missing;
    const std::string name = std::filesystem::read_symlink(link, missing).filename();
    if (name.starts_with(kLibrary)) return name.substr(kLibrary.size());
  }
  return "";
}

const DriverAccess& DriverAccessFinder::Update(const resources::Inputs& in) {
  const os::HostFs driver(in.settings.common.driver_root_ctr_path);
  const os::HostFs host(in.settings.common.host_root);
  const auto [strategy, why] = ChooseStrategy(in, driver, host);
  if (strategy != access_.strategy || why != access_.why) {
    log::Info("device list strategy chosen", {{"strategy", strategy}, {"why", why}});
  }
  if (strategy != kDriverMounts) {
    access_ = {.strategy = strategy, .why = why};
    conditions_.clear();
  } else {
    access_.strategy = strategy;
    access_.why = why;
    FindMounts(in, driver, host);
  }
  const bool by_mounts = access_.mounts != nullptr;
  const config::Plugin& plugin = in.settings.plugin;
  if (by_mounts || plugin.pass_device_specs) {
    access_.passed_nodes = PassedNodes::kAll;
  } else if (plugin.uses(DeviceListStrategy::kAuto) && in.machine->platform == Platform::kNvml &&
             ReadDevView(in.settings.common).can_pass) {
    access_.passed_nodes = PassedNodes::kThoseSeen;
  }
  has_seen_nodes_ = has_seen_nodes_ || !in.machine->device_nodes.empty();
  std::vector<Condition> conditions = conditions_;
  std::ranges::move(FindMissingNodes(in, by_mounts, has_seen_nodes_),
                    std::back_inserter(conditions));
  // Without devices nothing is handed out, so nothing is missing.
  if (in.resources.resources.empty()) conditions.clear();
  in.conditions.Report(ConditionSource::kDriverFiles, std::move(conditions));
  return access_;
}

void DriverAccessFinder::FindMounts(const resources::Inputs& in, const os::HostFs& driver,
                                    const os::HostFs& host) {
  Basis basis{.machine = in.machine, .options = OptionsFrom(in.settings)};
  const Discovery discovery(basis.options, driver, host);
  basis.extras = DiscoverExtraClasses(discovery);
  basis.links = ProvideCudaLinks(in.settings);
  const bool found_before = access_.mounts != nullptr && !access_.mounts->empty();
  if (basis == basis_ && found_before) return;

  auto found = BuildDriverMounts(discovery, *in.machine, basis.extras, basis.links);
  conditions_ = OptionalProblems(basis.extras, discovery.warnings());
  access_.device_nodes.clear();
  std::vector<Mount> mounts;
  if (!found.ok()) {
    conditions_.push_back(
        {.reason = Reason::kNoDriverMounts, .message = found.error().message(), .blocks = true});
  } else {
    mounts = std::move(found->mounts);
    conditions_.insert(conditions_.end(), found->warnings.begin(), found->warnings.end());
    for (const auto& [device_class, edits] : basis.extras) {
      for (const DeviceNode& node : edits.device_nodes) access_.device_nodes.push_back(node.path);
    }
  }
  if (access_.mounts == nullptr || *access_.mounts != mounts) {
    access_.mounts = std::make_shared<const std::vector<Mount>>(std::move(mounts));
  }
  basis_ = std::move(basis);
}

}  // namespace ndp::cdi
