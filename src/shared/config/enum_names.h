// The values of the settings' enumerations as they are written in flags, variables and files.
#pragma once

#include <algorithm>
#include <array>
#include <optional>
#include <string_view>
#include <vector>

#include "config/settings.h"

namespace ndp::config {

// One function per enumeration; the names are in the order of its values.
template <typename... Names>
constexpr auto ListNames(Names... names) {
  return std::array{std::string_view(names)...};
}
constexpr auto NamesOf(Api) { return ListNames("device-plugin", "dra"); }
constexpr auto NamesOf(MigStrategy) { return ListNames("none", "single", "mixed"); }
constexpr auto NamesOf(DeviceListStrategy) {
  return ListNames("envvar", "volume-mounts", "cdi-annotations", "cdi-cri", "driver-mounts",
                   "cdi-mounts", "auto");
}
constexpr auto NamesOf(DeviceIdStrategy) { return ListNames("uuid", "index"); }
constexpr auto NamesOf(AllocationPolicy) { return ListNames("distributed", "packed", "spread"); }
constexpr auto NamesOf(DiscoveryStrategy) { return ListNames("auto", "nvml", "tegra", "vfio"); }
constexpr auto NamesOf(Deployment) {
  return ListNames("ndp", "gpu-operator", "nvidia-chart", "manifest");
}
constexpr auto NamesOf(SharingStrategy) { return ListNames("none", "time-slicing", "mps"); }
constexpr auto NamesOf(XidPolicy) { return ListNames("catalogue", "upstream"); }
constexpr auto NamesOf(Reaction) { return ListNames("ignore", "warn", "block"); }
constexpr auto NamesOf(XidClass) {
  return ListNames("ignore", "application", "driver", "fault", "reset");
}
constexpr auto NamesOf(CdiFeature) {
  return ListNames("disable-nvsandboxutils", "enable-explicit-driver-libraries",
                   "enable-coherent-annotations", "no-additional-gids-for-device-nodes",
                   "disable-ipc-discoverer", "disable-multiple-csv-devices",
                   "nvidia-layout-for-claims", "no-gke-files");
}
constexpr auto NamesOf(FallbackStrategy) { return ListNames("named", "single", "empty"); }
constexpr auto NamesOf(MigSinglePartial) { return ListNames("none", "majority"); }
constexpr auto NamesOf(log::Format) { return ListNames("text", "json"); }

template <typename E>
constexpr std::string_view Name(E value) {
  return NamesOf(value)[static_cast<std::size_t>(value)];
}

template <typename E>
constexpr std::optional<E> FromName(std::string_view name) {
  const auto names = NamesOf(E{});
  const auto at = std::ranges::find(names, name);
  if (at == names.end()) return std::nullopt;
  return static_cast<E>(at - names.begin());
}

template <typename E>
std::vector<std::string_view> AllNames() {
  const auto names = NamesOf(E{});
  return {names.begin(), names.end()};
}

}  // namespace ndp::config
