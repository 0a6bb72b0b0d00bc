#include "agent/pod_limit.h"

#include <string>

#include "base/text.h"

namespace ndp::agent {

std::optional<std::int64_t> PodLimitOf(const doc::Value& status) {
  const std::string version = status.At("nodeInfo").TextAt("kubeletVersion");
  const auto parts = Split(version, '.');
  if (parts.size() < 2 || ParseUnsigned(parts[1]).value_or(0) < 34) return std::nullopt;
  // A quantity, so the API server writes 1000 as 1k.
  std::string limit = status.At("allocatable").TextAt("pods");
  if (limit.ends_with('k')) limit.replace(limit.size() - 1, 1, "000");
  return ParseUnsigned(limit);
}

bool IsFull(std::optional<std::int64_t> limit, std::optional<std::int64_t> pods, bool was_full) {
  if (!limit) return false;
  return pods ? *pods >= *limit : was_full;
}

}  // namespace ndp::agent
