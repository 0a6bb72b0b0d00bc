#include "selftest/memory_limit.h"

#include <algorithm>
#include <filesystem>
#include <string>

#include "base/text.h"

namespace ndp::selftest {
namespace {

struct CgroupVersion {
  std::string_view marker;  // before the path in /proc/self/cgroup
  std::string_view mount, limit, usage;
  std::string_view total_prefix;  // in memory.stat, of the figures that include child cgroups
};
constexpr CgroupVersion kCgroupVersions[] = {
    {"0::", "/sys/fs/cgroup", "/memory.max", "/memory.current", ""},
    {":memory:", "/sys/fs/cgroup/memory", "/memory.limit_in_bytes", "/memory.usage_in_bytes",
     "total_"}};

// The rest of the first line that has the marker.
std::string_view TextAfter(std::string_view text, std::string_view marker) {
  const std::size_t at = text.find(marker);
  if (at == std::string_view::npos) return "";
  text.remove_prefix(at + marker.size());
  return text.substr(0, text.find('\n'));
}

std::optional<std::uint64_t> LeftInCgroup(const os::HostFs& own, const CgroupVersion& version,
                                          const std::string& cgroup) {
  const auto read = [&](std::string_view file) {
    return own.Read(std::string(version.mount) + cgroup + std::string(file)).value_or("");
  };
  const auto limit = ParseUnsigned(Trim(read(version.limit)));
  if (!limit) return std::nullopt;
  std::uint64_t used = ParseUnsigned(Trim(read(version.usage))).value_or(0);
  const std::string statistics = "\n" + read("/memory.stat");
  for (const char* cache : {"active_file ", "inactive_file "}) {
    const std::string key = "\n" + std::string(version.total_prefix) + cache;
    used -= std::min(used, ParseUnsigned(TextAfter(statistics, key)).value_or(0));
  }
  return *limit - std::min(*limit, used);
}

}  // namespace

std::optional<std::uint64_t> MemoryBelowLimit(const os::HostFs& own) {
  const std::string cgroups = own.Read("/proc/self/cgroup").value_or("");
  std::optional<std::uint64_t> least;
  for (const CgroupVersion& version : kCgroupVersions) {
    // A container may have only its own cgroup mounted, at the top, whatever its path is.
    for (std::filesystem::path cgroup = TextAfter(cgroups, version.marker);;
         cgroup = cgroup.parent_path()) {
      const auto left = LeftInCgroup(own, version, cgroup);
      if (left && (!least || left < least)) least = left;
      if (!cgroup.has_relative_path()) break;
    }
  }
  return least;
}

}  // namespace ndp::selftest
