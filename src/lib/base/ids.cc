#include "base/ids.h"

#include "base/text.h"

namespace ndp {

std::string_view StripReplica(std::string_view id) {
  const std::size_t at = id.rfind("::");
  if (at != std::string_view::npos && ParseUnsigned(id.substr(at + 2))) return id.substr(0, at);
  return id;
}

std::optional<std::uint64_t> ParseGpuIndex(std::string_view text) {
  return ParseUnsigned(EqualsIgnoreCase(text.substr(0, 3), "gpu") ? Trim(text.substr(3)) : text);
}

bool IsAllGpus(std::string_view device) { return device == "tegra" || device == "all"; }

bool IsOwnIdForm(std::string_view id) {
  const std::string_view device = StripReplica(id);
  return device.starts_with("GPU-") || device.starts_with("MIG-") || IsAllGpus(device);
}

}  // namespace ndp
