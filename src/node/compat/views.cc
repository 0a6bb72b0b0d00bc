#include "compat/views.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/text.h"
#include "health/xid.h"

namespace ndp::compat {
namespace {

using report::ConditionReport;
using report::NodeReport;

struct Verdict {
  std::string device, index, pci_bus_id;
  const ConditionReport* why = nullptr;  // null: Healthy
  std::vector<doc::Value> warnings;
};

// A GPU that only awaits its probe has the same reason, although the driver works.
const Condition* FindDriverTrouble(const NodeReport& node) {
  for (const Condition& each : node.conditions) {
    if (each.reason == Reason::kDriverUnavailable && each.cause != Cause::kTransition) return &each;
  }
  return nullptr;
}

// Other conditions withhold devices that work.
bool IsAboutHealth(const ConditionReport& condition) {
  const Reason& reason = condition.reason;
  // An instance of release 3f2e651 reports no sources.
  const bool of_gpu =
      condition.source == ConditionSource::kGpu ||
      (condition.source == ConditionSource::kUnknown && condition.target.resource.empty());
  return (of_gpu && !condition.target.gpu.empty()) || reason == Reason::kFenced ||
         reason == Reason::kDriverUnavailable || reason == Reason::kComputeProhibited ||
         reason == Reason::kComputeExclusive;
}

std::string ClassOf(const Condition& condition) {
  if (const auto xid = condition.reason.xid()) {
    // After the reset, the remedy no longer shows that one was needed.
    const health::XidTable defaults{config::Health::Xids()};
    const bool reset =
        condition.remedy >= Remedy::kReset || defaults.Classify(*xid) == health::XidClass::kReset;
    return reset ? "reset" : "fault";
  }
  constexpr std::pair<Reason::Id, const char*> kClasses[] = {
      {Reason::kFenced, "fence"},      {Reason::kDriverUnavailable, "driver"},
      {Reason::kGpuHangs, "hang"},     {Reason::kGpuLost, "reset"},
      {Reason::kGpuMissing, "reset"},  {Reason::kRecoveryAction, "reset"},
      {Reason::kResetPending, "reset"}};
  for (const auto& [reason, name] : kClasses) {
    if (condition.reason == reason) return name;
  }
  return "condition";
}

std::string SinceText(const Condition& condition) {
  return FormatWallTime(condition.since.value_or(WallTime()));
}

std::vector<Verdict> Verdicts(const NodeReport& node) {
  std::vector<Verdict> verdicts;
  const auto add = [&](Verdict verdict, const Target& device) {
    for (const ConditionReport& condition : node.conditions) {
      if (!IsAboutHealth(condition) || !condition.target.Overlaps(device)) continue;
      if (!condition.blocks) {
        verdict.warnings.emplace_back(condition.message);
      } else if (verdict.why == nullptr) {
        verdict.why = &condition;
      }
    }
    verdicts.push_back(std::move(verdict));
  };
  for (const report::GpuReport& gpu : node.gpus) {
    if (!gpu.excluded.empty()) continue;
    add({gpu.uuid, std::to_string(gpu.index), gpu.pci_bus_id}, {.gpu = gpu.uuid});
    for (const report::MigReport& mig : gpu.mig_devices) {
      add({mig.uuid, fmt::format("{}:{}", gpu.index, mig.slot.value_or(0)), gpu.pci_bus_id},
          {.gpu = gpu.uuid,
           .gpu_instance = mig.gpu_instance,
           .compute_instance = mig.compute_instance});
    }
  }
  for (const ConditionReport& condition : node.conditions) {
    if (condition.reason == Reason::kGpuMissing && !condition.index)
      add({condition.target.gpu}, condition.target);
  }
  return verdicts;
}

void AddVerdict(const Verdict& verdict, doc::Value& to) {
  if (!verdict.warnings.empty()) to.Set("warnings", verdict.warnings);
  if (verdict.why == nullptr) return;
  if (to.Find("reason") == nullptr) to.Set("reason", verdict.why->message);
  to.Set("class", ClassOf(*verdict.why));
  if (const auto xid = verdict.why->reason.xid()) to.Set("xid", *xid);
  to.Set("since", SinceText(*verdict.why));
  to.Set("count", verdict.why->count);
  to.Set("nextStep", verdict.why->next_step);
}

doc::Value DriverAndDevices(const NodeReport& node, const std::vector<Verdict>& verdicts) {
  const Condition* trouble = FindDriverTrouble(node);
  doc::Value driver = doc::MapOf({{"available", trouble == nullptr}});
  if (trouble != nullptr) {
    driver.Set("reason", trouble->message);
    driver.Set("since", SinceText(*trouble));
    driver.Set("graceOver", trouble->blocks);
  }
  doc::Value devices = doc::Value::List();
  for (const Verdict& verdict : verdicts) {
    doc::Value entry = doc::MapOf({{"device", verdict.device}});
    if (!verdict.index.empty()) {
      entry.Set("index", verdict.index);
      entry.Set("pciBusId", verdict.pci_bus_id);
    }
    entry.Set("verdict", verdict.why == nullptr ? "Healthy" : "Unhealthy");
    AddVerdict(verdict, entry);
    devices.Append(std::move(entry));
  }
  return doc::MapOf({{"driver", driver}, {"devices", devices}});
}

struct Withheld {
  std::string why;
  int count = 0;
  std::string first;  // a GPU with such a device
};

std::vector<Withheld> WithheldOf(const NodeReport& node, const report::ResourceReport& resource) {
  std::vector<Withheld> all;
  for (const auto& [reason, count] : resource.unhealthy) {
    Withheld withheld{reason, count};
    Target target{.resource = resource.name};
    const auto why = std::ranges::find_if(node.conditions, [&](const Condition& each) {
      return each.reason.name() == withheld.why && each.target.Overlaps(target);
    });
    if (why != node.conditions.end()) {
      if (IsAboutHealth(*why)) continue;
      withheld.why = why->message;
      target = why->target;
    }
    const auto gpu = std::ranges::find_if(node.gpus, [&](const report::GpuReport& each) {
      return each.offered.contains(resource.name) && target.Overlaps({.gpu = each.uuid});
    });
    if (gpu != node.gpus.end()) withheld.first = gpu->uuid;
    all.push_back(std::move(withheld));
  }
  return all;
}

}  // namespace

void AddStatusKeys(const NodeReport& node, const inventory::MachineState& machine,
                   doc::Value& json) {
  const std::vector<Verdict> verdicts = Verdicts(node);
  json.Set("health", DriverAndDevices(node, verdicts));
  for (doc::Value& resource : json.Find("resources")->items()) {
    doc::Value* devices = resource.Find("devices");
    if (devices == nullptr) continue;
    for (doc::Value& device : devices->items()) {
      const std::string id = device.TextAt("id");
      const auto verdict = std::ranges::find(verdicts, StripReplica(id), &Verdict::device);
      if (verdict != verdicts.end()) AddVerdict(*verdict, device);
    }
  }
  for (doc::Value& entry : json.Find("gpus")->items()) {
    const inventory::Gpu* gpu = machine.FindUuid(entry.TextAt("uuid"));
    if (gpu != nullptr && gpu->mig_failure) entry.Set("migTrouble", gpu->mig_failure->Message());
  }
  if (!node.driver.released_since.empty()) json.Find("driver")->Set("released", true);
  doc::Value warnings = doc::Value::List();
  for (const ConditionReport& condition : node.conditions) {
    if (condition.reason == Reason::kConfigInvalid) {
      json.Set("configError", condition.message);
    } else if (condition.reason == Reason::kCheckpointUnreadable) {
      json.Set("heldDevicesError", condition.message);
    } else if (condition.reason == Reason::kConfigWarning ||
               (condition.source == ConditionSource::kResources &&
                condition.reason != Reason::kNotOffered)) {
      warnings.Append(condition.message);
    }
  }
  json.Set("warnings", std::move(warnings));
}

void UpdateGauges(const NodeReport& node, metrics::Registry& metrics) {
  std::vector<std::pair<metrics::Labels, double>> healthy;
  for (const Verdict& verdict : Verdicts(node)) {
    const bool good = verdict.why == nullptr;
    healthy.push_back({{{"device", verdict.device}, {"class", good ? "" : ClassOf(*verdict.why)}},
                       good ? 1.0 : 0.0});
  }
  metrics.ReplaceGauges("ndp_device_healthy", "Deprecated: 1 if the device is Healthy.", healthy);
  metrics.AddGauge("ndp_driver_available", "Deprecated: 1 while the driver answers.")
      .Set(FindDriverTrouble(node) != nullptr ? 0 : 1);
  metrics.AddGauge("ndp_config_error", "Deprecated: 1 while the configuration is invalid.")
      .Set(node.HasCondition(Reason::kConfigInvalid) ? 1 : 0);
  metrics.AddGauge("ndp_unwatched_folders", "Deprecated: 1 while directories are only polled.")
      .Set(node.HasCondition(Reason::kDirectoriesPolled) ? 1 : 0);
  metrics.AddGauge("ndp_not_offered", "Deprecated: GPUs and MIG devices that are in no resource.")
      .Set(static_cast<double>(node.not_offered.size()));
}

void HealthChanges::Update(const NodeReport& node, metrics::Registry& metrics) {
  const auto counter = [&](const char* to) -> metrics::Counter& {
    return metrics.AddCounter("ndp_health_changes_total",
                              "Deprecated: changes of a device's health.", {{"to", to}});
  };
  metrics::Counter& recovered = counter("Healthy");
  metrics::Counter& failed = counter("Unhealthy");
  const std::set<std::string> before = std::exchange(unhealthy_, {});
  for (const Verdict& verdict : Verdicts(node)) {
    const bool bad = verdict.why != nullptr;
    if (bad) unhealthy_.insert(verdict.device);
    if (bad != before.contains(verdict.device)) (bad ? failed : recovered).Increment();
  }
}

doc::Value HealthJson(const NodeReport& node) {
  doc::Value out = DriverAndDevices(node, Verdicts(node));
  out.Set("ok", true);
  const std::string& released = node.driver.released_since;
  out.Set("released", !released.empty());
  if (!released.empty()) out.Set("releasedSince", released);
  doc::Value& resources = out.Set("resources", doc::Value::List());
  for (const report::ResourceReport& resource : node.resources) {
    doc::Value withheld = doc::Value::List();
    for (const auto& [why, count, first] : WithheldOf(node, resource)) {
      withheld.Append(doc::MapOf({{"reason", why}, {"count", count}, {"first", first}}));
    }
    resources.Append(doc::MapOf({{"name", resource.name},
                                 {"capacity", resource.capacity},
                                 {"healthy", resource.healthy},
                                 {"withheld", withheld}}));
  }
  doc::Value& not_offered = out.Set("notOffered", doc::Value::List());
  for (const auto& [index, uuid, reason] : node.not_offered) {
    not_offered.Append(doc::MapOf({{"index", index}, {"uuid", uuid}, {"reason", reason}}));
  }
  return out;
}

std::string HealthText(const NodeReport& node) {
  std::string out;
  const auto line = [&out](const std::string& text) { out += Printable(text) + "\n"; };
  if (const std::string& since = node.driver.released_since; !since.empty()) {
    line(fmt::format("released since {}: no GPU is watched until ndp resume", since));
  }
  if (const Condition* trouble = FindDriverTrouble(node)) {
    line(fmt::format("driver: not available since {}: {}", SinceText(*trouble), trouble->message));
  }
  for (const auto& [device, index, pci, why, warnings] : Verdicts(node)) {
    line(fmt::format("{:>4}  {}  {}", index.empty() ? "-" : index, device,
                     why == nullptr ? "Healthy" : "Unhealthy  " + why->message));
    if (why != nullptr) {
      line(fmt::format("      {}class {}, since {}, seen {}x", pci.empty() ? "" : pci + ", ",
                       ClassOf(*why), SinceText(*why), why->count));
      line("      next: " + why->next_step);
    }
    for (const doc::Value& warning : warnings) line("      warning: " + warning.Text());
  }
  for (const report::ResourceReport& resource : node.resources) {
    line(fmt::format("{}: {} listed, {} Healthy", resource.name, resource.capacity,
                     resource.healthy));
    for (const Withheld& withheld : WithheldOf(node, resource)) {
      line(fmt::format("      {} not handed out: {}", withheld.count, withheld.why));
    }
  }
  if (node.resources.empty()) line("no resource is offered");
  for (const auto& [index, uuid, reason] : node.not_offered)
    line(fmt::format("not offered: {:>4}  {}  {}", index, uuid, reason));
  return out;
}

}  // namespace ndp::compat
