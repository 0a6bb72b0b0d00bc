#include "base/reasons.h"

#include <iterator>
#include <ostream>
#include <utility>

#include "base/text.h"

namespace ndp {
namespace {

constexpr std::string_view kSourceNames[] = {
    "",          "fence",   "fences-file", "maintenance",  "driver", "gpu",
    "resources", "pods",    "devices",     "driver-files", "cdi",    "kubelet",
    "dra",       "answers", "program",     "journal",      "mps"};
static_assert(std::size(kSourceNames) == std::to_underlying(ConditionSource::kMps) + 1);

struct ReasonRow {
  Reason::Id id;
  ReasonProperties properties;
};

constexpr ReasonRow kReasons[] = {
    {Reason::kNone, {}},
    {Reason::kOfOtherRelease, {}},
    {Reason::kFenced, {.name = "Fenced", .state = GpuState::kFenced}},
    {Reason::kXid, {.name = "Xid", .of_hardware = true}},
    {Reason::kRecoveryAction, {.name = "RecoveryAction", .of_hardware = true}},
    {Reason::kGpuLost, {.name = "GpuLost", .of_hardware = true}},
    {Reason::kResetPending, {.name = "ResetPending", .of_hardware = true}},
    {Reason::kResetWaits, {.name = "ResetWaits", .state = GpuState::kWaitingForReset}},
    {Reason::kMaintenance, {.name = "Maintenance", .state = GpuState::kInMaintenance}},
    {Reason::kResetFailed, {.name = "ResetFailed", .always_an_event = true}},
    {Reason::kAutoResetSkipped, {.name = "AutoResetSkipped", .always_an_event = true}},
    {Reason::kResetsNotSaved, {.name = "ResetsNotSaved"}},
    {Reason::kMonitorsPaused, {.name = "MonitorsPaused"}},
    {Reason::kGpuMissing, {.name = "GpuMissing", .state = GpuState::kMissing, .of_hardware = true}},
    {Reason::kGpuHangs, {.name = "GpuHangs", .state = GpuState::kHangs, .of_hardware = true}},
    {Reason::kGpuUnreadable, {.name = "GpuUnreadable", .of_hardware = true}},
    {Reason::kDriverError, {.name = "DriverError", .of_hardware = true}},
    {Reason::kRowRemapFailed, {.name = "RowRemapFailed", .of_hardware = true}},
    {Reason::kRowRemapPending,
     {.name = "RowRemapPending", .always_an_event = true, .of_hardware = true, .degrades = true}},
    {Reason::kPageRetirementPending,
     {.name = "PageRetirementPending",
      .always_an_event = true,
      .of_hardware = true,
      .degrades = true}},
    {Reason::kTooHot, {.name = "TooHot", .state = GpuState::kTooHot}},
    {Reason::kNotInFabric, {.name = "NotInFabric", .usual_at_boot = true, .outlasts_reset = true}},
    {Reason::kNvLinkDown,
     {.name = "NvLinkDown", .outlasts_reset = true, .always_an_event = true, .degrades = true}},
    {Reason::kFabricDegraded,
     {.name = "FabricDegraded", .outlasts_reset = true, .always_an_event = true, .degrades = true}},
    {Reason::kNvSwitchError,
     {.name = "NvSwitchError", .always_an_event = true, .of_hardware = true, .degrades = true}},
    {Reason::kPcieLinkNarrow,
     {.name = "PcieLinkNarrow", .outlasts_reset = true, .always_an_event = true, .degrades = true}},
    {Reason::kPcieReplays,
     {.name = "PcieReplays", .outlasts_reset = true, .always_an_event = true, .degrades = true}},
    {Reason::kHardwareSlowdown,
     {.name = "HardwareSlowdown", .outlasts_reset = true, .degrades = true}},
    {Reason::kMemoryUnrepairable,
     {.name = "MemoryUnrepairable",
      .always_an_event = true,
      .of_hardware = true,
      .degrades = true}},
    {Reason::kNoNvLinks,
     {.name = "NoNvLinks", .outlasts_reset = true, .always_an_event = true, .degrades = true}},
    {Reason::kNoFabric,
     {.name = "NoFabric", .outlasts_reset = true, .always_an_event = true, .degrades = true}},
    {Reason::kThermalSlowdown,
     {.name = "ThermalSlowdown", .outlasts_reset = true, .degrades = true}},
    {Reason::kSramThresholdExceeded,
     {.name = "SramThresholdExceeded",
      .always_an_event = true,
      .of_hardware = true,
      .degrades = true}},
    {Reason::kUncorrectableEcc,
     {.name = "UncorrectableEcc", .always_an_event = true, .of_hardware = true, .degrades = true}},
    {Reason::kLeftoverMemory, {.name = "LeftoverMemory", .degrades = true}},
    {Reason::kVgpuUnlicensed, {.name = "VgpuUnlicensed", .outlasts_reset = true, .degrades = true}},
    {Reason::kRepeatedFaults,
     {.name = "RepeatedFaults", .always_an_event = true, .degrades = true}},
    {Reason::kComputeProhibited, {.name = "ComputeProhibited"}},
    {Reason::kComputeExclusive, {.name = "ComputeExclusive"}},
    {Reason::kImexDomainFailed, {.name = "ImexDomainFailed"}},
    {Reason::kEventsNotWatched, {.name = "EventsNotWatched"}},
    {Reason::kNoPermission, {.name = "NoPermission"}},
    {Reason::kPartlyObserved, {.name = "PartlyObserved"}},
    {Reason::kHeldByPod,
     {.name = "HeldByPod", .state = GpuState::kWaitingForPod, .waits_for_pods = true}},
    {Reason::kOutdatedAllocation,
     {.name = "OutdatedAllocation", .state = GpuState::kWaitingForPod, .waits_for_pods = true}},
    {Reason::kMixedMigLayouts, {.name = "MixedMigLayouts"}},
    {Reason::kMigModeIgnored, {.name = "MigModeIgnored", .troubles_node = true}},
    {Reason::kMigModeUnreadable, {.name = "MigModeUnreadable"}},
    {Reason::kMigDeviceUnusable, {.name = "MigDeviceUnusable"}},
    {Reason::kNotOffered, {.name = "NotOffered"}},
    {Reason::kMixedKinds, {.name = "MixedKinds"}},
    {Reason::kMixedModels, {.name = "MixedModels"}},
    {Reason::kResourcesConflict, {.name = "ResourcesConflict"}},
    {Reason::kDeviceNodeMissing, {.name = "DeviceNodeMissing", .usual_at_boot = true}},
    {Reason::kDeviceNodeUnknown, {.name = "DeviceNodeUnknown"}},
    {Reason::kIndicesChanging, {.name = "IndicesChanging"}},
    {Reason::kImexChannelMissing, {.name = "ImexChannelMissing"}},
    {Reason::kMpsNotReady, {.name = "MpsNotReady", .state = GpuState::kWaitingForMps}},
    {Reason::kMpsUnsupported, {.name = "MpsUnsupported"}},
    {Reason::kNotSharedByMps, {.name = "NotSharedByMps"}},
    {Reason::kMpsScanFailed, {.name = "MpsScanFailed"}},
    {Reason::kMpsComputeMode, {.name = "MpsComputeMode"}},
    {Reason::kMpsConfigRefused, {.name = "MpsConfigRefused"}},
    {Reason::kMpsFallback, {.name = "MpsFallback"}},
    {Reason::kMpsServerFailed, {.name = "MpsServerFailed"}},
    {Reason::kMpsLimitRefused, {.name = "MpsLimitRefused"}},
    {Reason::kMpsOldLimits, {.name = "MpsOldLimits"}},
    {Reason::kMpsLimitsUnchecked, {.name = "MpsLimitsUnchecked"}},
    {Reason::kMpsOneUser, {.name = "MpsOneUser"}},
    {Reason::kMpsWaits, {.name = "MpsWaits"}},
    {Reason::kMpsOneShare, {.name = "MpsOneShare"}},
    {Reason::kMpsShareTooSmall, {.name = "MpsShareTooSmall"}},
    {Reason::kMpsLimitsDiffer, {.name = "MpsLimitsDiffer"}},
    {Reason::kMemoryLimitNotEnforced, {.name = "MemoryLimitNotEnforced"}},
    {Reason::kOtherPlugin, {.name = "OtherPlugin"}},
    {Reason::kSecondPlugin, {.name = "SecondPlugin", .troubles_node = true}},
    {Reason::kRuntimeNotSetUp,
     {.name = "RuntimeNotSetUp", .always_an_event = true, .troubles_node = true}},
    {Reason::kLegacyHookFails,
     {.name = "LegacyHookFails", .always_an_event = true, .troubles_node = true}},
    {Reason::kHookMissing, {.name = "HookMissing", .troubles_node = true}},
    {Reason::kHostPathMissing, {.name = "HostPathMissing", .troubles_node = true}},
    {Reason::kNoCdiEntry, {.name = "NoCdiEntry"}},
    {Reason::kCdiFileNotWritten, {.name = "CdiFileNotWritten"}},
    {Reason::kCdiNameConflict, {.name = "CdiNameConflict"}},
    {Reason::kNoDriverMounts, {.name = "NoDriverMounts"}},
    {Reason::kUvmNodeMissing, {.name = "UvmNodeMissing", .usual_at_boot = true}},
    {Reason::kCdiFileReplaced, {.name = "CdiFileReplaced"}},
    {Reason::kCudaLinksNotWritten, {.name = "CudaLinksNotWritten"}},
    {Reason::kNoSuchDevice, {.name = "NoSuchDevice"}},
    {Reason::kDriverFilesLeftOut, {.name = "DriverFilesLeftOut"}},
    {Reason::kTooFewDevices, {.name = "TooFewDevices"}},
    {Reason::kUnknownDevice, {.name = "UnknownDevice"}},
    {Reason::kSharedTwice, {.name = "SharedTwice"}},
    {Reason::kNothingToShare, {.name = "NothingToShare"}},
    {Reason::kListTooLong, {.name = "ListTooLong"}},
    {Reason::kMigChangePending, {.name = "MigChangePending"}},
    {Reason::kMigChangeBlocked, {.name = "MigChangeBlocked", .always_an_event = true}},
    {Reason::kMigChangeFailed, {.name = "MigChangeFailed", .always_an_event = true}},
    {Reason::kMigModePending, {.name = "MigModePending", .always_an_event = true}},
    {Reason::kMigLayoutRefused, {.name = "MigLayoutRefused", .always_an_event = true}},
    {Reason::kMigManagerRuns, {.name = "MigManagerRuns"}},
    {Reason::kDraUnavailable,
     {.name = "DraUnavailable", .always_an_event = true, .hinders_api = true}},
    {Reason::kNoCdiInRuntime,
     {.name = "NoCdiInRuntime", .always_an_event = true, .hinders_api = true}},
    {Reason::kDraLimited, {.name = "DraLimited"}},
    {Reason::kApiChanging, {.name = "ApiChanging", .hinders_api = true}},
    {Reason::kSlicesNotPublished, {.name = "SlicesNotPublished", .hinders_api = true}},
    {Reason::kNoMemoryShares, {.name = "NoMemoryShares", .always_an_event = true}},
    {Reason::kMemoryShareReused, {.name = "MemoryShareReused", .always_an_event = true}},
    {Reason::kStaleClaim, {.name = "StaleClaim", .always_an_event = true}},
    {Reason::kDriverUnavailable,
     {.name = "DriverUnavailable", .state = GpuState::kWaitingForDriver, .usual_at_boot = true}},
    {Reason::kConfigInvalid,
     {.name = "ConfigInvalid", .always_an_event = true, .troubles_node = true}},
    {Reason::kConfigWarning, {.name = "ConfigWarning"}},
    {Reason::kUnusedSelector, {.name = "UnusedSelector"}},
    {Reason::kUnusedPattern, {.name = "UnusedPattern"}},
    {Reason::kSocketDirectoryMissing, {.name = "SocketDirectoryMissing"}},
    {Reason::kCheckpointUnreadable, {.name = "CheckpointUnreadable"}},
    {Reason::kPodsUnknown, {.name = "PodsUnknown"}},
    {Reason::kStateLost, {.name = "StateLost"}},
    {Reason::kStateNotSaved, {.name = "StateNotSaved"}},
    {Reason::kConfigNotSaved, {.name = "ConfigNotSaved"}},
    {Reason::kJournalNotSaved, {.name = "JournalNotSaved"}},
    {Reason::kNoControlSocket, {.name = "NoControlSocket"}},
    {Reason::kNodeFileNotWritten, {.name = "NodeFileNotWritten"}},
    {Reason::kListenFailed, {.name = "ListenFailed"}},
    {Reason::kDirectoriesPolled, {.name = "DirectoriesPolled"}},
};

constexpr bool HasEachReasonInOrder() {
  for (std::size_t i = 0; i < std::size(kReasons); ++i) {
    if (kReasons[i].id != i) return false;
  }
  return std::size(kReasons) == Reason::kCount;
}
static_assert(HasEachReasonInOrder());

}  // namespace

std::span<const std::string_view> ConditionSourceNames() { return kSourceNames; }

Reason Reason::Xid(std::uint64_t number) {
  Reason reason(kXid);
  reason.suffix_ = std::to_string(number);
  return reason;
}

Reason Reason::Named(std::string_view name) {
  for (const auto& [id, properties] : kReasons) {
    if (name == properties.name) return id;
  }
  const std::string_view xid = kReasons[kXid].properties.name;
  const bool is_xid = name.starts_with(xid) && ParseUnsigned(name.substr(xid.size())).has_value();
  Reason reason(is_xid ? kXid : kOfOtherRelease);
  reason.suffix_ = is_xid ? name.substr(xid.size()) : name;
  return reason;
}

std::string Reason::name() const { return std::string(properties().name) + suffix_; }

std::optional<std::uint64_t> Reason::xid() const {
  return id_ == kXid ? ParseUnsigned(suffix_) : std::nullopt;
}

const ReasonProperties& Reason::properties() const { return kReasons[id_].properties; }

std::ostream& operator<<(std::ostream& out, const Reason& reason) { return out << reason.name(); }

}  // namespace ndp
