// The use of GPUs in words, the same for `ndp status`, the page and `kubectl ndp top`. Pure.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>

#include "report/node_report.h"

namespace ndp::report {

// By the node's own clock; never negative. Nullopt if `since` is not a time.
std::optional<std::chrono::seconds> Age(const NodeReport& node, const Time& since);

// To a hundredth, as the report has it.
std::optional<double> RoundedPercent(std::optional<double> percent);

// Each is empty if it is not known.
struct UseTexts {
  std::string load, memory, power, temperature, idle;  // "97%", "61.5/80 GiB", "612 W", "3h"
  std::string sm_activity;                             // "96%", "0.7%"
};
UseTexts TextsOf(const UseReport& use, std::optional<std::uint64_t> memory_mib,
                 std::optional<std::chrono::seconds> idle);
// Only a GPU that a pod holds is called idle.
UseTexts TextsOf(const NodeReport& node, const GpuReport& gpu);

}  // namespace ndp::report
