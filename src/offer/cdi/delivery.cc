#include "cdi/delivery.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <optional>
#include <string_view>
#include <utility>

#include "base/text.h"
#include "cdi/layout.h"
#include "config/deployment.h"
#include "config/enum_names.h"

namespace ndp::cdi {
namespace {

using enum config::DeviceListStrategy;
using enum Fact;
using inventory::Platform;

constexpr char kNodeUnseen[] = "the node's files cannot be seen from here";
constexpr char kKnowsOnlyAll[] =
    "in its mode cdi, the GPU Operator's runtime finds no GPU by its UUID or index";

// Their drivers are not a set of files that mounts alone could bring.
bool NeedsHooks(Platform platform) {
  return platform == Platform::kTegra || platform == Platform::kWsl;
}

std::string WhySettingsAreUnseen(const NodeFacts& facts) {
  if (!facts.runtime.name.empty()) return facts.runtime.name + " does not report its settings";
  if (facts.lacks_runtime) return "no container runtime was found";
  return facts.sees_node ? "no container runtime has answered" : kNodeUnseen;
}

std::string WhyCdiIsOff(const ContainerRuntime& runtime) {
  return runtime.is_too_old ? "containerd has no CDI before version 1.7"
                            : "CDI is off in containerd";
}

// Whether our own container shows that the user gives pods the class of NVIDIA's runtime.
bool IsUsedByClass(const NodeFacts& facts) {
  return facts.injected == kYes && facts.runtime.nvidia_is_default == kNo &&
         !facts.runtime.nvidia_was_default && facts.runtime.has_nvidia == kYes &&
         facts.toolkit.accepts_variable != kNo && !facts.toolkit.knows_only_all;
}

// Empty if NVIDIA's runtime gives an ordinary pod the GPUs in NVIDIA_VISIBLE_DEVICES. Our own
// container is privileged and may have a class, so it proves less than that.
std::string WhyNotByVariable(const NodeFacts& facts) {
  const Fact is_default = facts.runtime.nvidia_is_default;
  const bool is_used = facts.injected == kYes || (NeedsHooks(facts.platform) && is_default == kYes);
  if (!is_used) return "no container runtime has put the driver into the plugin's container";
  if (is_default == kNo) return "NVIDIA's runtime is not the default";
  if (facts.toolkit.accepts_variable == kNo) {
    return "NVIDIA's runtime ignores NVIDIA_VISIBLE_DEVICES in pods without privileges";
  }
  return facts.toolkit.knows_only_all ? kKnowsOnlyAll : "";
}

// Empty if NVIDIA's hook program is known to work.
std::string WhyNoHook(const Toolkit& toolkit) {
  if (toolkit.has_hook != kYes) return "the hook program " + toolkit.hook_path + " is not found";
  if (!toolkit.hook) return toolkit.hook_path + " is not known as a hook program";
  if (toolkit.hook_lacks_ldconfig) return toolkit.hook_path + " needs /sbin/ldconfig";
  return "";
}

// Empty if CDI is known to work.
std::string WhyNotByCdi(const config::Settings& settings, const NodeFacts& facts) {
  const ContainerRuntime& runtime = facts.runtime;
  if (runtime.name.empty()) return WhySettingsAreUnseen(facts);
  if (std::string why = WhyNoHook(facts.toolkit); !why.empty()) return why;
  if (runtime.cdi == kNo) return WhyCdiIsOff(runtime);
  if (runtime.cdi == kUnseen) return runtime.name + " is not known to use CDI";
  if (facts.reads_cdi_directory != kYes) return runtime.name + " does not read ndp's CDI directory";
  if (!CdiOptions{.disabled_hooks = settings.cdi.disabled_hooks}.uses_hook(kCacheHook)) {
    return "the hook update-ldcache is disabled";
  }
  return "";
}

// Every kubelet passes annotations on, so its version does not matter. Runtimes take each name
// once.
std::set<config::DeviceListStrategy> CdiOn(Platform platform) {
  if (NeedsHooks(platform)) return {kCdiAnnotations, kCdiCri};
  return {kCdiMounts};
}

// Empty if hooks add to the mounts. Choosing cdi-mounts says that a node has them, if we cannot
// look.
std::string WhyOnlyMounts(const config::Settings& settings, const Toolkit& toolkit) {
  if (settings.plugin.uses(kDriverMounts)) return "driver-mounts is configured";
  if (toolkit.has_hook == kUnseen && settings.plugin.uses(kCdiMounts)) return "";
  return WhyNoHook(toolkit);
}

// Whether the settings limit time-sliced shares, and the toolkit can apply that through CDI. One
// file can serve a fleet, so a node whose toolkit cannot do so keeps its strategy.
bool WantsCdiForLimits(const config::Settings& settings, const NodeFacts& facts) {
  const std::optional<HookProgram>& hook = facts.toolkit.hook;
  return LimitsTimeSlicedShares(settings) && !NeedsHooks(facts.platform) && hook &&
         hook->host_has_shell && !hook->lacks.contains(kMemoryLimitsHook) &&
         CdiOptions{.disabled_hooks = settings.cdi.disabled_hooks}.uses_hook(kMemoryLimitsHook);
}

void ChooseAutomatically(const config::Settings& settings, Delivery& delivery) {
  const NodeFacts& facts = delivery.facts;
  const std::string no_cdi = WhyNotByCdi(settings, facts);
  std::string no_variable = WhyNotByVariable(facts);
  if (no_variable.empty() && no_cdi.empty() && WantsCdiForLimits(settings, facts)) {
    no_variable = "memoryLimit needs CDI";
  }
  if (no_variable.empty()) {
    delivery.strategies = {kEnvvar};
    delivery.why = facts.injected == kYes
                       ? "a container runtime has put the driver into the plugin's container: " +
                             facts.injected_library
                       : "NVIDIA's runtime is the default";
  } else if (no_cdi.empty()) {
    delivery.strategies = CdiOn(facts.platform);
    delivery.why = fmt::format("{}; {} uses CDI, and the node has {}", no_variable,
                               facts.runtime.name, facts.toolkit.hook_path);
  } else if (IsUsedByClass(facts)) {
    // CDI serves those pods as well, but with mounts they would lose NVIDIA's hooks.
    delivery.strategies = {kEnvvar};
    delivery.why =
        "the plugin's pod has the class of NVIDIA's runtime, and GPU pods need it too; " + no_cdi;
  } else if (NeedsHooks(facts.platform) || facts.has_only_injected_driver) {
    const bool by_mounts =
        facts.toolkit.accepts_variable == kNo && facts.toolkit.accepts_mounts == kYes;
    delivery.strategies = {by_mounts ? kVolumeMounts : kEnvvar};
    delivery.why = fmt::format("{} only NVIDIA's container runtime brings the driver: {}",
                               NeedsHooks(facts.platform)
                                   ? fmt::format("on platform {}", PlatformName(facts.platform))
                                   : "on this node",
                               no_cdi);
  } else {
    delivery.strategies = {kDriverMounts};
    delivery.why = no_variable;
    if (facts.sees_node) delivery.why += fmt::format("; {}", no_cdi);
  }
}

class NeedFinder {
 public:
  NeedFinder(const config::Settings& settings, const Delivery& delivery)
      : settings_(settings), delivery_(delivery), facts_(delivery.facts) {}

  std::vector<Need> OfDevicePlugin() && {
    WantRuntime();
    // NVIDIA's runtime can resolve the names in annotations itself, by settings of its own.
    const bool may_resolve = delivery_.uses(kCdiAnnotations) && !delivery_.is_auto &&
                             (runtime().has_nvidia == kYes || facts_.injected == kYes);
    const bool has_own_prefix = !delivery_.uses(kCdiCri) &&
                                settings_.cdi.annotation_prefix != config::Cdi().annotation_prefix;
    const bool runtime_resolves = delivery_.uses_cdi() && runtime().cdi != kNo;
    if (delivery_.uses_nvidias_runtime() && !runtime_resolves) {
      NeedNvidiasRuntime();
      if (facts_.platform == Platform::kTegra && !delivery_.ids_by_index) NeedNameOfTegra();
    } else if (delivery_.uses_cdi()) {
      if (may_resolve && (has_own_prefix || !runtime_resolves)) {
        Add({.subject = "CDI", .text = "NVIDIA's runtime may resolve the names itself"});
      } else {
        NeedCdi();
        NeedCdiDirectory();
      }
      delivery_.uses(kCdiMounts) ? WantHook() : NeedHook(OrAuto());
    }
    const bool names_files = runtime_resolves || delivery_.uses(kDriverMounts);
    if (names_files) NeedDriverRoot();
    if (names_files || delivery_.passed_nodes != PassedNodes::kNone) NeedDevRoot();
    NeedLibcuda();
    return std::move(needs_);
  }

  std::vector<Need> OfClaims() && {
    WantRuntime();
    // Otherwise the choice of the API has gone by the version that the API server tells.
    if (runtime().cdi != kUnseen || settings_.plugin.uses_cdi()) NeedCdi();
    NeedCdiDirectory();
    delivery_.uses(kCdiMounts) ? WantHook() : NeedHook(", or remove nvidia-layout-for-claims");
    NeedDriverRoot();
    NeedDevRoot();
    NeedLibcuda();
    return std::move(needs_);
  }

 private:
  const ContainerRuntime& runtime() const { return facts_.runtime; }
  const Toolkit& toolkit() const { return facts_.toolkit; }
  void Add(Need need) { needs_.push_back(std::move(need)); }
  std::string Set(std::string_view variable, std::string_view value) const {
    return config::HowToSet(settings_.plugin.deployment, variable, value);
  }
  // Only our own chart gives the pod all that `auto` needs.
  std::string OrAuto() const {
    const bool helps = settings_.plugin.deployment == config::Deployment::kNdp &&
                       !delivery_.is_auto && !NeedsHooks(facts_.platform);
    return helps ? ", or " + Set("DEVICE_LIST_STRATEGY", "auto") : "";
  }

  // Most other checks depend on its answer.
  void WantRuntime() {
    Need need{.subject = std::string(kRuntimeSubject), .text = WhySettingsAreUnseen(facts_)};
    if (!runtime().name.empty()) {
      need.met = kYes;
      need.text = fmt::format("{}, {}", runtime().name, runtime().socket);
    } else if (facts_.lacks_runtime) {
      need.next_step = "check that the container runtime is running, and that ndp runs as root";
    } else if (!facts_.sees_node) {
      need.next_step = config::HowToSeeNode(settings_);
    }
    Add(std::move(need));
  }

  // Removing the toolkit's packages leaves containerd's settings as they are.
  bool IsNvidiasRuntimeRemoved() const {
    return toolkit().has_runtime == kNo && runtime().nvidia_program.starts_with('/');
  }

  Fact HasNvidiasRuntime() const {
    if (IsNvidiasRuntimeRemoved()) return kNo;
    if (facts_.injected == kYes) return kYes;
    if (runtime().has_nvidia == kYes) return toolkit().has_runtime == kYes ? kYes : kUnseen;
    // A toolkit can be set up in ways that we do not read, but it would then have served us too.
    const bool is_unused = toolkit().has_runtime == kNo || facts_.injected == kNo;
    return runtime().has_nvidia == kNo && is_unused ? kNo : kUnseen;
  }

  void NeedNvidiasRuntime() {
    Need need{.subject = "NVIDIA's runtime", .met = HasNvidiasRuntime()};
    const Fact is_default = runtime().nvidia_is_default;
    const bool needs_class =
        is_default == kNo ? !IsUsedByClass(facts_) : is_default != kYes && facts_.injected == kNo;
    const bool by_mounts = delivery_.uses(kVolumeMounts);
    const Fact accepts = by_mounts ? toolkit().accepts_mounts : toolkit().accepts_variable;
    if (IsNvidiasRuntimeRemoved()) {
      need.text = fmt::format("the settings of {} name {}, which is missing", runtime().name,
                              runtime().nvidia_program);
      need.next_step = fmt::format(
          "reinstall NVIDIA's container toolkit, or remove its runtime from these settings and "
          "restart {} and ndp",
          runtime().name);
    } else if (need.met == kNo) {
      need.text = fmt::format("{} needs NVIDIA's container runtime, which {} does not have",
                              delivery_.name(), runtime().name);
      need.next_step =
          settings_.plugin.deployment == config::Deployment::kGpuOperator
              ? "set toolkit.enabled=true in the GPU Operator's values"
              : fmt::format(
                    "install nvidia-container-toolkit, run `nvidia-ctk runtime configure "
                    "--runtime={} --set-as-default` and restart {}{}",
                    runtime().name == "CRI-O" ? "crio" : "containerd", runtime().name, OrAuto());
    } else if (toolkit().knows_only_all && !delivery_.uses(kCdiAnnotations)) {
      need.met = kNo;
      need.blocks = is_default == kYes;  // otherwise pods may have its class nvidia-legacy
      need.text = fmt::format("{}, so pods do not start with {}", kKnowsOnlyAll, delivery_.name());
      need.next_step = Set("DEVICE_LIST_STRATEGY", "cdi-cri") + OrAuto();
    } else if (accepts == kNo) {
      need.met = kNo;
      need.blocks = by_mounts;
      need.text = fmt::format("NVIDIA's runtime ignores {}, as {} says",
                              by_mounts ? "the mounts of volume-mounts"
                                        : "NVIDIA_VISIBLE_DEVICES in pods without privileges",
                              toolkit().config_file);
      need.next_step = fmt::format(
          "set accept-nvidia-visible-devices-{} = true there, above the first [table]{}",
          by_mounts ? "as-volume-mounts" : "envvar-when-unprivileged", OrAuto());
    } else if (delivery_.is_auto && needs_class) {
      need.met = kNo;
      need.blocks = false;
      need.text = "NVIDIA's runtime is not the default, so only pods with its class get the driver";
      // The chart chooses envvar if it has a class, and a Jetson then needs the index.
      need.next_step = fmt::format(
          "set runtimeClassName=nvidia in ndp's chart and in each GPU pod{}, or make that runtime "
          "the default",
          facts_.platform == Platform::kTegra ? ", and deviceIDStrategy=index in the chart" : "");
    } else if (need.met == kUnseen) {
      need.text = toolkit().has_runtime == kNo ? "it is not in the usual directories"
                  : runtime().has_nvidia == kUnseen
                      ? WhySettingsAreUnseen(facts_)
                      : "it is installed, but " + runtime().name + " does not have it";
    } else if (accepts == kUnseen || !toolkit().config_error.empty()) {
      need.met = kUnseen;
      need.text =
          toolkit().config_error.empty()
              ? "its settings cannot be seen, and may keep GPUs from pods without privileges"
              : toolkit().config_error;
    } else if (toolkit().needs_own_cdi_files) {
      need.met = kUnseen;
      need.text = "in its mode cdi, it finds only the GPUs that its own CDI files have";
      need.next_step = "check that `nvidia-ctk cdi list` on the node has them";
    } else if (needs_class) {
      need.met = kUnseen;
      need.text = "it is not the default, so pods without its runtimeClassName get no driver";
    } else {
      need.text = is_default == kNo ? "it serves pods with its runtimeClassName"
                                    : "it serves pods without privileges";
    }
    Add(std::move(need));
  }

  // Every version of NVIDIA's runtime takes the index. The hooks tell the version, but 1.18
  // and 1.19 have the same.
  void NeedNameOfTegra() {
    Need need{
        .subject = "the GPU's name",
        .text = "from toolkit 1.19, NVIDIA's runtime starts no container with the GPU \"tegra\"",
        .next_step = Set("DEVICE_ID_STRATEGY", "index"),
        .blocks = false};
    if (toolkit().hook) {
      if (toolkit().hook->lacks.contains("disable-device-node-modification")) return;
      if (!toolkit().hook->lacks.contains("update-application-profile")) need.met = kNo;
    }
    Add(std::move(need));
  }

  void NeedCdi() {
    Need need{.subject = "CDI", .met = runtime().cdi};
    if (need.met == kNo) {
      need.text = WhyCdiIsOff(runtime()) + ", so containers would start without their GPUs";
      need.next_step =
          (runtime().is_too_old ? "update containerd"
                                : "set enable_cdi = true in containerd's settings and restart it") +
          OrAuto();
    } else if (need.met == kYes) {
      need.text = "on in " + runtime().name;
    } else {
      need.text = WhySettingsAreUnseen(facts_);
    }
    Add(std::move(need));
  }

  void NeedCdiDirectory() {
    Need need{.subject = kCdiDirectorySubject, .met = facts_.reads_cdi_directory};
    const auto directories = runtime().cdi_directories.value_or(std::vector<std::string>());
    if (need.met == kNo) {
      need.text = fmt::format("{} does not read ndp's CDI files, but only [{}]", runtime().name,
                              Join(directories, ", "));
      need.next_step =
          fmt::format("add /var/run/cdi to cdi_spec_dirs in the settings of {}", runtime().name);
      if (!directories.empty() && settings_.plugin.deployment == config::Deployment::kNdp) {
        need.next_step = fmt::format(
            "set cdi.specDir={} in ndp's chart, and for ndp.service in the configuration file",
            directories.back());
      }
    } else {
      need.text = need.met == kYes ? runtime().name + " reads it" : WhySettingsAreUnseen(facts_);
    }
    Add(std::move(need));
  }

  void NeedHook(const std::string& or_else) {
    if (settings_.cdi.disabled_hooks.contains("all")) return;
    Need need{.subject = kHookSubject, .reason = Reason::kHookMissing, .met = toolkit().has_hook};
    need.text = need.met == kYes ? toolkit().hook_path : kNodeUnseen;
    if (need.met == kNo) {
      need.text = fmt::format(
          "the hook program {} is missing or not executable, so no container with a GPU starts",
          toolkit().hook_path);
      need.next_step = "install nvidia-container-toolkit-base, or " +
                       Set("NVIDIA_CDI_HOOK_PATH", "PATH") + or_else;
    }
    Add(std::move(need));
  }

  // The mounts work without it, so this is never a lack.
  void WantHook() {
    if (!delivery_.adds_hooks) return;
    Need need{.subject = kHookSubject, .reason = Reason::kHookMissing, .met = toolkit().has_hook};
    need.text = need.met == kYes ? toolkit().hook_path : kNodeUnseen;
    if (toolkit().hook && !toolkit().hook->host_has_shell && runtime().uses_crun) {
      need.met = kUnseen;
      need.text =
          "an older crun fails on hooks if a container's root is read-only, and the node has no "
          "/bin/sh to ignore that";
      need.next_step = "use crun 1.28 or runc";
      if (settings_.plugin.deployment != config::Deployment::kGpuOperator)
        need.next_step += ", or " + Set("DEVICE_LIST_STRATEGY", "driver-mounts");
    }
    Add(std::move(need));
  }

  // Pods that only render work without it.
  void NeedLibcuda() {
    if (facts_.platform != Platform::kNvml) return;
    Need need{.subject = kLibcudaSubject,
              .reason = Reason::kHostPathMissing,
              .met = facts_.has_libcuda,
              .text = facts_.libcuda,
              .blocks = false};
    if (need.met == kUnseen) need.text = "the driver's files cannot be checked from here";
    if (need.met == kNo) {
      need.text = fmt::format("the driver has no {}, so no pod can use CUDA", facts_.libcuda);
      need.next_step = "install that library in the driver's version; Debian's package is libcuda1";
    }
    Add(std::move(need));
  }

  void NeedDriverRoot() {
    NeedRoot(kDriverRootSubject, facts_.has_driver_root, settings_.common.driver_root,
             "the driver's files", "NVIDIA_DRIVER_ROOT", facts_.found_driver_root);
  }
  void NeedDevRoot() {
    NeedRoot(kDeviceRootSubject, facts_.has_dev_root, settings_.common.dev_root,
             "the GPUs' device nodes", "NVIDIA_DEV_ROOT", facts_.found_dev_root);
  }
  void NeedRoot(std::string subject, Fact met, const std::string& root, std::string_view content,
                std::string_view variable, const std::string& found) {
    if (facts_.platform != Platform::kNvml) return;
    Need need{.subject = std::move(subject), .reason = Reason::kHostPathMissing, .met = met};
    need.text = met == kYes ? root : fmt::format("{} cannot be checked on the node", root);
    if (met == kNo) {
      need.text = fmt::format("containers would get {} from below {}, where the node has none",
                              content, root);
      need.next_step = Set(variable, found.empty() ? "DIRECTORY" : found);
    }
    Add(std::move(need));
  }

  const config::Settings& settings_;
  const Delivery& delivery_;
  const NodeFacts& facts_;
  std::vector<Need> needs_;
};

}  // namespace

bool Delivery::uses_cdi() const {
  return uses(kCdiAnnotations) || uses(kCdiCri) || uses(kCdiMounts);
}

bool Delivery::mounts_driver() const { return uses(kDriverMounts) || uses(kCdiMounts); }

bool Delivery::uses_nvidias_runtime() const { return uses(kEnvvar) || uses(kVolumeMounts); }

std::string Delivery::name() const {
  std::vector<std::string_view> names;
  names.reserve(strategies.size());
  for (const auto strategy : strategies) names.push_back(config::Name(strategy));
  return fmt::format("{}", fmt::join(names, ", "));
}

std::vector<Condition> Delivery::Lacks() const {
  std::vector<Condition> lacks;
  for (const Need& need : needs) {
    if (need.met != kNo) continue;
    lacks.push_back({.reason = need.reason,
                     .message = need.text,
                     .next_step = need.next_step,
                     .blocks = need.blocks});
  }
  return lacks;
}

Delivery ChooseDelivery(const config::Settings& settings, NodeFacts facts, config::Api api) {
  const config::Plugin& plugin = settings.plugin;
  Delivery delivery{.facts = std::move(facts)};
  const std::string only_mounts = WhyOnlyMounts(settings, delivery.facts.toolkit);
  delivery.adds_hooks = only_mounts.empty();
  if (api == config::Api::kDra) {
    delivery.strategies = {kCdiMounts};
    delivery.why = delivery.adds_hooks ? "with the hooks of " + delivery.facts.toolkit.hook_path
                                       : "without hooks, because " + only_mounts;
    if (settings.cdi.features.contains(config::CdiFeature::kNvidiaLayoutForClaims)) {
      delivery.strategies = {kCdiCri};
      delivery.why = "nvidia-layout-for-claims is configured";
    }
    delivery.needs = NeedFinder(settings, delivery).OfClaims();
    return delivery;
  }
  delivery.is_auto = plugin.uses(kAuto);
  delivery.may_change = delivery.is_auto || plugin.strategy_was_auto;
  if (delivery.is_auto) {
    ChooseAutomatically(settings, delivery);
  } else {
    delivery.strategies =
        plugin.uses(kCdiMounts) ? CdiOn(delivery.facts.platform) : plugin.device_list_strategies;
    delivery.why = kWhyConfigured;
  }
  if (delivery.uses(kDriverMounts) || plugin.pass_device_specs) {
    delivery.passed_nodes = PassedNodes::kAll;
  } else if (delivery.is_auto && delivery.uses_nvidias_runtime() &&
             delivery.facts.platform == Platform::kNvml && delivery.facts.dev.can_pass) {
    delivery.passed_nodes = PassedNodes::kThoseSeen;
  }
  delivery.ids_by_index = plugin.device_id_strategy == config::DeviceIdStrategy::kIndex ||
                          (delivery.is_auto && delivery.uses_nvidias_runtime() &&
                           delivery.facts.platform == Platform::kTegra);
  delivery.needs = NeedFinder(settings, delivery).OfDevicePlugin();
  return delivery;
}

std::vector<config::DeviceListStrategy> MountsInPlaceOf(const config::Settings& settings,
                                                        const Delivery& usual) {
  const NodeFacts& facts = usual.facts;
  // In our own root, the driver's files are not where the node has them.
  const bool sees_driver = facts.injected != kYes || settings.common.driver_root_ctr_path != "/";
  if (!usual.may_change || !usual.uses_nvidias_runtime() || facts.platform != Platform::kNvml ||
      facts.toolkit.is_legacy == kNo || !sees_driver) {
    return {};
  }
  if (WhyNotByCdi(settings, facts).empty()) return {kCdiMounts, kDriverMounts};
  return {kDriverMounts};
}

CdiOptions OptionsFrom(const config::Settings& settings, const Delivery& delivery) {
  CdiOptions options = OptionsFrom(settings);
  const NodeFacts& facts = delivery.facts;
  if (!facts.toolkit.hook_path.empty()) options.hook_path = facts.toolkit.hook_path;
  DisableUnknownHooks(facts.toolkit.hook, options);
  // With `auto`, this also holds for the files that only older pods need.
  options.by_mounts =
      !NeedsHooks(facts.platform) && (delivery.may_change || delivery.mounts_driver());
  if (options.by_mounts) {
    if (!delivery.adds_hooks) options.disabled_hooks.emplace("all");
    options.hooks_may_fail = !facts.toolkit.hook || facts.toolkit.hook->host_has_shell;
    options.layout = ChooseLayout(options, facts);
  }
  // An older runtime refuses the whole file. Only NVIDIA's strategies take that risk.
  if ((delivery.may_change || settings.plugin.uses(kCdiMounts)) && !facts.runtime.reads_new_cdi) {
    options.features.insert(config::CdiFeature::kNoAdditionalGidsForDeviceNodes);
  }
  return options;
}

Fact CanServeClaims(const config::Settings& settings, const ContainerRuntime& runtime,
                    std::string_view version) {
  const Fact cdi = runtime.cdi != kUnseen ? runtime.cdi : CdiByVersion(version);
  return cdi == kUnseen && settings.plugin.uses_cdi() ? kYes : cdi;
}

}  // namespace ndp::cdi
