#include "kubectl/slices.h"

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <utility>

#include "base/quantity.h"
#include "base/reasons.h"

namespace ndp::kubectl {
namespace {

constexpr std::uint64_t kMostBytes = std::uint64_t{1} << 50;

std::int64_t BytesAt(const doc::Value& map, std::string_view key) {
  return BytesOf(map.TextAt(key)).value_or(0);
}

}  // namespace

std::optional<std::int64_t> BytesOf(std::string_view quantity) {
  if (quantity.empty() || quantity.starts_with('-')) return std::nullopt;
  // The API server has checked its form, so it can only be too large.
  return static_cast<std::int64_t>(
      std::min(ParseQuantity(quantity).value_or(kMostBytes), kMostBytes));
}

std::string QuantityText(std::int64_t bytes) {
  constexpr std::string_view kUnits[] = {"", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"};
  std::size_t unit = 0;
  for (; bytes != 0 && bytes % 1024 == 0; bytes /= 1024) ++unit;
  return fmt::format("{}{}", bytes, kUnits[unit]);
}

SliceDevice DeviceOf(std::string name, const doc::Value& device) {
  const doc::Value& attributes = device.At("attributes");
  const doc::Value& memory = device.At("capacity").At("memory");
  const doc::Value& range = memory.At("requestPolicy").At("validRange");
  const auto id_in = [&attributes](std::string_view key, std::size_t otherwise) {
    const std::string uuid = attributes.At(key).TextAt("string");
    return uuid.empty() ? otherwise : std::hash<std::string>()(uuid);
  };
  SliceDevice out{.name = std::move(name),
                  .resource = attributes.At("resourceName").TextAt("string"),
                  .memory = BytesAt(memory, "value"),
                  .least_memory = BytesAt(range, "min"),
                  .memory_step = BytesAt(range, "step"),
                  .is_mig = attributes.At("type").TextAt("string") == "mig",
                  .shares_memory = device.At("allowMultipleAllocations").AsBool() == true,
                  .enforces_memory = attributes.At("memoryEnforced").At("bool").AsBool()};
  out.id = id_in("uuid", std::hash<std::string>()(out.name));
  out.gpu_id = id_in("parentUUID", out.id);
  out.exists = !out.is_mig || device.At("consumesCounters").items().empty();
  for (const doc::Value& taint : device.At("taints").items()) {
    if (taint.TextAt("effect") == "None") continue;
    // A taint names only the first reason, and that of a reset or a MIG change can hide a fault.
    out.held = (out.held || !out.tainted) &&
               Reason::Named(taint.TextAt("value")).properties().waits_for_pods;
    out.tainted = true;
  }
  return out;
}

// A claim from before the device was shared has all of it, and so has each claim after that time.
void SliceDevice::AddClaim(const doc::Value& result) {
  claimed = true;
  const auto share = BytesOf(result.At("consumedCapacity").TextAt("memory"));
  claimed_memory = shares_memory && share ? std::min(claimed_memory + *share, memory) : memory;
}

std::int64_t SliceDevice::MemoryFor(std::optional<std::int64_t> asked) const {
  // Without shares, the amount only selects devices.
  if (!asked || !shares_memory) return std::max(memory, asked.value_or(0));
  const std::int64_t above = std::max<std::int64_t>(*asked - least_memory, 0);
  const std::int64_t step = std::max<std::int64_t>(memory_step, 1);
  return least_memory + (above + step - 1) / step * step;
}

}  // namespace ndp::kubectl
