// The JSON files in which ndp keeps state over a restart. All have version 1. A file with another
// version is from a later release, so it is neither read nor replaced. Any thread.
#pragma once

#include <filesystem>
#include <string>

#include "base/result.h"
#include "doc/value.h"
#include "os/file.h"
#include "os/host_fs.h"

namespace ndp::inventory {

inline constexpr std::string_view kBootId = "/proc/sys/kernel/random/boot_id";
// Empty if it cannot be read.
std::string ReadBootId(const os::HostFs& host);

// kNotFound: there is no file. kUnsupported: it has another version.
Result<doc::Value> ReadStoredFile(const std::filesystem::path& path);
// Adds the version to the map `content`; null removes the file. Replaces a damaged file, but fails
// with kUnsupported if the file has another version.
Status WriteStoredFile(const std::filesystem::path& path, doc::Value content,
                       os::WriteOptions options = {});

}  // namespace ndp::inventory
