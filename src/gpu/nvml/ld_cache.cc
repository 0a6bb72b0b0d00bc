#include "nvml/ld_cache.h"

#include <algorithm>
#include <cstdint>
#include <cstring>

namespace ndp::nvml {
namespace {

// From glibc's sysdeps/generic/dl-cache.h. A block in the oldest format may come first.
constexpr std::string_view kOldMagic("ld.so-1.7.0\0", 12);
constexpr std::size_t kOldHeader = 16;
constexpr std::size_t kOldEntry = 12;
constexpr std::string_view kMagic = "glibc-ld.so.cache1.1";
constexpr std::size_t kHeader = 48;
constexpr std::size_t kEntry = 24;
constexpr std::uint32_t kElfFlag = 0x01;
constexpr std::uint32_t kArchMask = 0xff00;
constexpr std::uint32_t kX8664 = 0x0300;
constexpr std::uint32_t kAarch64 = 0x0a00;

// PATH_MAX. Limits the time that a hostile file can cost.
constexpr std::size_t kMaxPath = 4096;

// The caller has checked that there are four bytes.
std::uint32_t Word(std::string_view file, std::size_t at) {
  std::uint32_t word = 0;
  std::memcpy(&word, file.data() + at, sizeof(word));
  return word;
}

}  // namespace

Result<std::vector<std::string_view>> ParseLdCache(std::string_view file) {
  if (file.starts_with(kOldMagic) && file.size() >= kOldHeader) {
    std::uint64_t skip = kOldHeader + std::uint64_t{Word(file, kOldMagic.size())} * kOldEntry;
    skip = (skip + 7) / 8 * 8;
    file.remove_prefix(std::min<std::uint64_t>(skip, file.size()));
  }
  if (!file.starts_with(kMagic) || file.size() < kHeader) {
    return Error(Code::kInvalidArgument, "not an ld.so.cache in a known format");
  }
  const std::size_t count =
      std::min<std::size_t>(Word(file, kMagic.size()), (file.size() - kHeader) / kEntry);
  std::vector<std::string_view> paths;
  for (std::size_t i = 0; i < count; ++i) {
    const std::size_t at = kHeader + i * kEntry;
    const std::uint32_t flags = Word(file, at);
    const std::uint32_t arch = flags & kArchMask;
    if ((flags & kElfFlag) == 0 || (arch != kX8664 && arch != kAarch64)) continue;
    const std::size_t start = std::min<std::size_t>(Word(file, at + 8), file.size());
    const std::string_view rest = file.substr(start, kMaxPath);
    if (const std::size_t end = rest.find('\0'); end != std::string_view::npos) {
      paths.push_back(rest.substr(0, end));
    }
  }
  return paths;
}

}  // namespace ndp::nvml
