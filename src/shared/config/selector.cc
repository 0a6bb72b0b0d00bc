#include "config/selector.h"

#include <fmt/format.h>

#include "base/ids.h"
#include "base/quantity.h"
#include "base/text.h"

namespace ndp::config {
namespace {

struct ConditionText {
  std::string operator()(const GpuIndex& it) const { return fmt::to_string(it.index); }
  std::string operator()(const MigIndex& it) const { return fmt::format("{}:{}", it.gpu, it.mig); }
  std::string operator()(const NamePattern& it) const {
    return fmt::format("name \"{}\"", it.text);
  }
  std::string operator()(const MinMemory& it) const {
    const bool whole = it.bytes % (1ULL << 30) == 0;
    return fmt::format("at least {}{}", it.bytes >> (whole ? 30 : 20), whole ? "Gi" : "Mi");
  }
  std::string operator()(const auto& it) const { return it.text; }
};

std::optional<int> ParseIndex(std::string_view text) {
  constexpr std::uint64_t kMaxIndex = 1023;
  const auto value = ParseGpuIndex(text);
  if (!value || *value > kMaxIndex) return std::nullopt;
  return static_cast<int>(*value);
}

}  // namespace

std::string Location::Text() const {
  return line > 0 ? fmt::format("{} (line {})", key_path, line) : key_path;
}

std::string DeviceSelector::Text() const {
  std::string out;
  for (const Condition& condition : conditions) {
    if (!out.empty()) out += " and ";
    out += std::visit(ConditionText{}, condition);
  }
  return out;
}

std::optional<Condition> ParseCondition(std::string_view text) {
  if (text.contains('*')) return NamePattern{std::string(text)};
  if (const auto index = ParseIndex(text)) return GpuIndex{*index};
  if (IsOwnIdForm(text) && StripReplica(text) == text) return DeviceUuid{std::string(text)};
  if (const auto parts = Split(text, ':'); parts.size() == 2) {
    const auto gpu = ParseIndex(parts[0]);
    const auto mig = ParseIndex(parts[1]);
    if (gpu && mig) return MigIndex{*gpu, *mig};
  }
  if (auto pci = NormalizePciBusId(text)) return PciBusId{*std::move(pci)};
  return std::nullopt;
}

std::optional<std::uint64_t> ParseMemory(std::string_view text) {
  // Limits count in MiB, and 0 means none. A smaller number has probably lost its unit.
  const auto bytes = ParseQuantity(text);
  return bytes >= 1U << 20 ? bytes : std::nullopt;
}

}  // namespace ndp::config
