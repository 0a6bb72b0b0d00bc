// The part of GpuMonitor that takes faults from the kernel log. Most of them come as events too,
// and each must count once.
#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "health/gpu_monitor.h"

namespace ndp::health {
namespace {

// A record waits this long for its event, which may know the MIG device.
constexpr Duration kEventLead = std::chrono::seconds(1);
// A record and an event of one XID are one error if they are this close. After a GSP timeout, a
// driver call can take 45 s.
constexpr Duration kSameError = std::chrono::seconds(60);

bool IsOfSwitch(const LoggedFault& fault) {
  return fault.kind == KernelRecord::Kind::kFatalSwitchError;
}

bool IsNewXid(const LoggedFault& fault) { return !IsOfSwitch(fault) && !fault.earlier; }

bool IsLoggedGspTimeout(const LoggedFault& fault) {
  return !IsOfSwitch(fault) && IsGspTimeout(Reason::Xid(fault.code));
}

EventCount EventOf(const LoggedFault& fault) {
  return {.event = {.type = nvml::kEventXid,
                    .data = fault.code,
                    .pci_bus_id = fault.pci_bus_id,
                    .gpu_instance = fault.gpu_instance,
                    .compute_instance = fault.compute_instance},
          .count = 1};
}

}  // namespace

void GpuMonitor::ReadKernelLog() {
  if (!settings_.kernel_log) return kernel_log_.Close("health.kernelLog is false");
  if (!settings_.polling.enabled) return kernel_log_.Close("polls are off");
  if (gpus_.empty()) return;
  kernel_log_.Read(deps_.devices.Path("/dev/kmsg"));
  ArmLogTimer();
}

void GpuMonitor::ArmLogTimer() {
  if (driver_ == nullptr) kernel_log_.MarkAllEarlier();
  if (log_timer_ || std::ranges::none_of(kernel_log_.faults(), IsNewXid)) return;
  log_timer_ = deps_.loop.After(kEventLead, [this, until = deps_.clock.Now()] {
    log_timer_.Cancel();
    if (driver_ != nullptr) TakeNewXids(until);
    ArmLogTimer();
  });
}

void GpuMonitor::TakeNewXids(MonoTime until) {
  // Those of a GPU that has never answered stay, for LoggedGspTimeout.
  kernel_log_.MarkEarlier([this](const LoggedFault& f) {
    return IsLoggedGspTimeout(f) && FindPci(f.pci_bus_id) == nullptr;
  });
  const auto is_due = [until](const LoggedFault& f) { return IsNewXid(f) && f.read <= until; };
  for (const LoggedFault& fault : kernel_log_.Take(is_due)) {
    Gpu* gpu = FindPci(fault.pci_bus_id);
    if (gpu == nullptr) continue;
    const auto heard = gpu->xid_events.find(fault.code);
    EventCount event = EventOf(fault);
    if (heard != gpu->xid_events.end() && fault.read - heard->second < kSameError) {
      if (!fault.asks_for_reset) continue;  // only the record tells that
      event.count = 0;
    } else {
      gpu->xid_records[fault.code] = deps_.clock.Now();
    }
    OnEvent(event, fault.asks_for_reset);
  }
  Changed();
}

EventCount GpuMonitor::WithoutLogged(EventCount event) {
  Gpu* gpu = FindPci(event.event.pci_bus_id);
  if (gpu == nullptr || event.event.type != nvml::kEventXid) return event;
  const MonoTime now = deps_.clock.Now();
  for (auto* times : {&gpu->xid_events, &gpu->xid_records}) {
    std::erase_if(*times, [now](const auto& each) { return now - each.second > kSameError; });
  }
  gpu->xid_events[event.event.data] = now;
  event.count -= gpu->xid_records.erase(event.event.data);
  return event;
}

void GpuMonitor::TakeEarlierXids(Gpu& gpu, const ProbeResult& probe) {
  const std::string& pci = gpu.seen.pci_bus_id;
  const bool has_position = kernel_log_.positions().contains(pci);
  const int action = probe.sample.recovery_action.value_or(-1);
  const auto is_its = [&pci](const LoggedFault& f) { return f.earlier && f.pci_bus_id == pci; };
  for (const LoggedFault& fault : kernel_log_.Take(is_its)) {
    // A release that did not read the log has dealt with the GPU since.
    if (!has_position && fault.time < gpu.restored) continue;
    if (gpu.health.HasXid(fault.code)) continue;
    const bool was_reset =
        action == 0 || action == kRecoverImexDomain || (fault.code == 79 && !probe.failure);
    const bool recovered = deps_.clock.Now() - fault.time > settings_.recovery.hold_off;
    const XidClass xid_class = ClassOf(fault.code, fault.asks_for_reset);
    if ((xid_class == XidClass::kReset && !was_reset) ||
        (xid_class == XidClass::kFault && !recovered)) {
      OnEvent(EventOf(fault), fault.asks_for_reset);
    }
  }
}

void GpuMonitor::ForgetLoggedXids(Gpu& gpu, MonoTime reset) {
  ReadKernelLog();
  kernel_log_.Take([&](const LoggedFault& f) {
    return f.pci_bus_id == gpu.seen.pci_bus_id && std::min(f.read, f.time) <= reset;
  });
  gpu.xid_events.clear();
  gpu.xid_records.clear();
  gpu.last_xids.clear();
}

std::optional<Reason> GpuMonitor::LoggedGspTimeout(const std::string& pci_bus_id) const {
  for (const LoggedFault& fault : kernel_log_.faults()) {
    if (fault.pci_bus_id == pci_bus_id && IsLoggedGspTimeout(fault)) return Reason::Xid(fault.code);
  }
  return std::nullopt;
}

void GpuMonitor::ForgetLoggedFaults(const std::string& pci_bus_id) {
  kernel_log_.Take([&](const LoggedFault& f) { return f.pci_bus_id == pci_bus_id; });
}

void GpuMonitor::ForgetSwitchErrors() { kernel_log_.Take(IsOfSwitch); }

void GpuMonitor::AddSwitchCondition(std::vector<Condition>& to) const {
  const config::Reaction reaction = settings_.degraded.nvswitch;
  // Later errors usually follow from the first.
  const auto first = std::ranges::find_if(kernel_log_.faults(), IsOfSwitch);
  if (first == kernel_log_.faults().end() || reaction == config::Reaction::kIgnore) return;
  to.push_back({.reason = Reason::kNvSwitchError,
                .message = fmt::format("the NVSwitch {} had the fatal error SXid {}",
                                       first->pci_bus_id, first->code),
                .next_step =
                    "read the fabric manager's log; drain and reboot the node; if the GPUs and "
                    "switches were reset since: ndp health clear all",
                .blocks = reaction == config::Reaction::kBlock,
                .remedy = Remedy::kReboot});
}

}  // namespace ndp::health
