#include "report/use.h"

#include <fmt/format.h>

#include <algorithm>
#include <cmath>
#include <utility>

namespace ndp::report {
namespace {

std::string ShortTime(std::chrono::seconds time) {
  constexpr std::pair<int, char> kUnits[] = {{86400, 'd'}, {3600, 'h'}, {60, 'm'}};
  for (const auto& [seconds, unit] : kUnits) {
    if (time.count() / seconds >= 2) return fmt::format("{}{}", time.count() / seconds, unit);
  }
  return fmt::format("{}s", time.count());
}

}  // namespace

std::optional<std::chrono::seconds> Age(const NodeReport& node, const Time& since) {
  const auto now = ParseWallTime(node.time);
  const auto then = ParseWallTime(since);
  if (!now || !then) return std::nullopt;
  return std::chrono::floor<std::chrono::seconds>(*now - std::min(*now, *then));
}

std::optional<double> RoundedPercent(std::optional<double> percent) {
  return percent.transform([](double value) { return std::round(value * 100) / 100; });
}

UseTexts TextsOf(const UseReport& use, std::optional<std::uint64_t> memory_mib,
                 std::optional<std::chrono::seconds> idle) {
  UseTexts texts;
  if (use.load_percent) texts.load = fmt::format("{}%", *use.load_percent);
  if (const auto sm = use.activity.sm_percent) {
    const int decimals = *sm > 0 && *sm < 9.95 ? 1 : 0;
    texts.sm_activity = fmt::format("{:.{}f}%", *sm, decimals);
  }
  if (use.memory_used_mib) {
    texts.memory = fmt::format("{:.1f}{} GiB", *use.memory_used_mib / 1024.0,
                               memory_mib ? fmt::format("/{}", (*memory_mib + 512) / 1024) : "");
  }
  if (use.power_milliwatts) texts.power = fmt::format("{:.0f} W", *use.power_milliwatts / 1000.0);
  if (use.temperature) texts.temperature = fmt::format("{} °C", *use.temperature);
  if (idle) texts.idle = ShortTime(*idle);
  return texts;
}

UseTexts TextsOf(const NodeReport& node, const GpuReport& gpu) {
  if (!gpu.use) return {};
  return TextsOf(*gpu.use, gpu.memory_mib, Age(node, gpu.pods.empty() ? "" : gpu.use->idle_since));
}

}  // namespace ndp::report
