// The only thing we need from an ELF file: its SONAME. The file may be broken or hostile.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>

#include "base/result.h"

namespace ndp::nvml {

// Reads up to into.size() bytes at `offset` and returns how many there were. Driver libraries can
// have 100 MB, and a file that shrinks while it is mapped would kill the program, so we read only
// the few bytes that we need.
using ReadAt = std::function<std::size_t(std::uint64_t offset, std::span<std::byte> into)>;

// Of a 64-bit little-endian library; nullopt if it has no SONAME. kInvalidArgument for any other
// file, a broken one, or one with several SONAMEs.
Result<std::optional<std::string>> ReadSoname(const ReadAt& read);

}  // namespace ndp::nvml
