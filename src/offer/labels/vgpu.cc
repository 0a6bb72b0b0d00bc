#include "labels/vgpu.h"

#include <algorithm>

namespace ndp::labels {
namespace {

constexpr std::size_t kTextSize = 10;  // of the version and of the branch

std::size_t ByteAt(std::string_view bytes, std::size_t at) {
  return at < bytes.size() ? static_cast<unsigned char>(bytes[at]) : 0;
}

// Up to the first NUL.
std::string TextAt(std::string_view bytes, std::size_t at) {
  const std::string_view text = bytes.substr(at, kTextSize);
  return std::string(text.substr(0, text.find('\0')));
}

// The capability is a list of records {id, size, data}. Record 0 has the host's driver.
VgpuHost ReadRecords(std::string_view capability) {
  std::size_t at = 5;
  while (ByteAt(capability, at) != 0) {
    const std::size_t size = ByteAt(capability, at + 1);
    if (size == 0) return {};
    at += size;
  }
  const std::size_t data = at + 2;
  if (data + 2 * kTextSize > capability.size()) return {};
  return {.driver_version = TextAt(capability, data),
          .driver_branch = TextAt(capability, data + kTextSize)};
}

}  // namespace

std::optional<VgpuHost> FindVgpuHost(std::string_view pci_config) {
  constexpr std::size_t kStatus = 0x06;
  constexpr std::size_t kHasCapabilities = 0x10;
  constexpr std::size_t kFirstCapability = 0x34;
  constexpr std::size_t kVendorSpecific = 0x09;
  if ((ByteAt(pci_config, kStatus) & kHasCapabilities) == 0) return std::nullopt;
  std::size_t at = ByteAt(pci_config, kFirstCapability);
  // A capability has at least 4 of the 256 bytes. So after 64 of them, the list is a circle.
  for (int i = 0; i < 64 && at != 0; ++i) {
    const std::string_view capability =
        pci_config.substr(std::min(at, pci_config.size()), ByteAt(pci_config, at + 2));
    if (ByteAt(pci_config, at) == kVendorSpecific && capability.size() >= 5 &&
        capability.substr(3, 2) == "VF") {
      return ReadRecords(capability);
    }
    at = ByteAt(pci_config, at + 1);
  }
  return std::nullopt;
}

}  // namespace ndp::labels
