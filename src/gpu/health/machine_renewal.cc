// The part of Machine that reopens the driver for a GPU that the session lacks. It gathers the
// facts for SessionRenewal, and carries out its decisions.
#include <algorithm>
#include <cstddef>
#include <iterator>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "base/text.h"
#include "health/machine.h"
#include "inventory/expected_gpus.h"
#include "inventory/selection.h"

namespace ndp::health {
namespace {

// Nullopt if the bus is hidden, or if the driver's GPUs cannot be found on it.
std::optional<std::set<std::string>> GpusOnBus(const inventory::MachineState& found,
                                               const os::HostFs& host) {
  if (found.platform != inventory::Platform::kNvml || !inventory::SeesAllGpus())
    return std::nullopt;
  std::set<std::string> bus = found.unlisted;
  bool is_visible = !bus.empty() || (found.gpus.empty() && found.unreadable.empty());
  for (const inventory::Gpu& gpu : found.gpus) {
    if (!NormalizePciBusId(gpu.pci_bus_id)) return std::nullopt;
    bus.insert(gpu.pci_bus_id);
    is_visible = is_visible || host.Exists("/sys/bus/pci/devices/" + gpu.pci_bus_id);
  }
  return is_visible ? std::optional(std::move(bus)) : std::nullopt;
}

}  // namespace

LackingGpu Machine::LacksUnknownGpu() const {
  std::ptrdiff_t unknown = 0, excluded = 0, lost = 0;
  for (const inventory::UnreadableGpu& gpu : scanned_.unreadable) {
    if (scanned_.FindIndex(gpu.index) != nullptr) continue;
    ++unknown;
    if (inventory::ExcludesIndex(settings_.devices, gpu.index)) {
      ++excluded;
    } else if (gpu.lost) {
      ++lost;
    }
  }
  // The driver does not tell the address of an unreadable GPU, so only the numbers can be compared.
  // `unlisted` has no GPU that is off the bus, or excluded by its address.
  if (bus_) unknown = std::ssize(scanned_.unlisted);
  lost =
      std::max(lost, std::ranges::count_if(scanned_.unlisted, [this](const std::string& address) {
                 return !back_on_bus_.contains(address) &&
                        monitor_.logged_xids().Has(address, kXidOffTheBus);
               }));
  if (unknown > excluded + lost) return LackingGpu::kMayReturn;
  return unknown > excluded ? LackingGpu::kGone : LackingGpu::kNone;
}

SessionRenewal::Facts Machine::RenewalFacts() const {
  LackingGpu lacking = LacksUnknownGpu();
  bool has_good_gpu = false;
  for (const inventory::Gpu& gpu : scanned_.gpus) {
    LackingGpu lacks = monitor_.Lacks(gpu.uuid);
    if (lacks == LackingGpu::kGone && back_on_bus_.contains(gpu.pci_bus_id))
      lacks = LackingGpu::kMayReturn;
    if (bus_ && !bus_->contains(gpu.pci_bus_id)) lacks = std::min(lacks, LackingGpu::kGone);
    lacking = std::max(lacking, lacks);
    has_good_gpu |= lacks == LackingGpu::kNone && gpu.excluded.empty();
  }
  const auto has_timed_out = [this](const std::string& address) {
    return monitor_.logged_xids().FindGspTimeout(address).has_value();
  };
  const config::Health& health = settings_.health;
  // Half of the grace period is left for the scan, and for a start that is slower than the last.
  const bool opens_slowly = session_.time_to_open() > health.watchdog + health.grace / 2;
  return {.lacking = lacking,
          .session_open = session_.open(),
          .scan_runs = session_.scan_runs(),
          .would_stall =
              monitor_.AvoidsAnyGpu() || std::ranges::any_of(scanned_.unlisted, has_timed_out),
          .too_slow = opens_slowly && has_good_gpu,
          .shortest_pause = session_.skips_gpu() ? health.recovery.hold_off : Duration()};
}

void Machine::PlanRenewal() {
  renewal_timer_.Cancel();
  const MonoTime now = deps_.clock.Now();
  const std::optional<MonoTime> due = renewal_.Update(RenewalFacts(), now);
  if (!due) return;
  // A scan may begin until then, so the facts are checked again.
  if (*due > now) {
    renewal_timer_ = deps_.loop.After(*due - now, [this] { PlanRenewal(); });
    return;
  }
  // Not at once, because the caller may be handling a scan.
  renew_soon_ = deps_.loop.After({}, [this] {
    renewal_.OnRenewed();
    RenewSession("a GPU may work again");
  });
}

void Machine::FollowBus(const inventory::MachineState& found, bool same_session) {
  std::erase_if(back_on_bus_,
                [&](const std::string& each) { return !found.unlisted.contains(each); });
  for (const std::string& address : found.unlisted) {
    if (!bus_ || bus_->contains(address)) continue;
    back_on_bus_.insert(address);
    if (same_session) renewal_.OnSignOfChange();
  }
  bus_ = GpusOnBus(found, host_);
}

void Machine::RenewSession(const std::string& why) {
  // Only those of GPUs that no probe would open again are closed now.
  nvml_.gates()->OpenAll();
  session_.Refresh(why);
}

}  // namespace ndp::health
