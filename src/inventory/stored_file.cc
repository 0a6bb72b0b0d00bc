#include "inventory/stored_file.h"

#include <fmt/format.h>

#include "base/text.h"
#include "doc/json.h"

namespace ndp::inventory {

// Another format must get another file name.
constexpr int kStoredVersion = 1;

std::string ReadBootId(const os::HostFs& host) {
  return std::string(Trim(host.Read(kBootId).value_or("")));
}

Result<doc::Value> ReadStoredFile(const std::filesystem::path& path) {
  NDP_TRY(const std::string text, os::HostFs(path.parent_path()).Read(path.filename().string()));
  NDP_TRY(doc::Value content, doc::ParseJson(text).Context(path.string()));
  const doc::Value& version = content.At("version");
  if (version.AsInt() == kStoredVersion) return content;
  if (version.is_null()) return Error(Code::kInvalidArgument, path.string() + " has no version");
  return Error(Code::kUnsupported,
               fmt::format("{} has the unknown version {}; remove it if no newer release needs it",
                           path.string(), doc::ToJson(version)));
}

Status WriteStoredFile(const std::filesystem::path& path, doc::Value content,
                       os::WriteOptions options) {
  const auto old = ReadStoredFile(path);
  if (!old.ok() && old.error().code() == Code::kUnsupported) return old.error();
  if (content.is_null()) {
    std::error_code error;
    std::filesystem::remove(path, error);
    return error ? ErrnoError(error.value(), "remove " + path.string()) : Status();
  }
  content.entries().insert(content.entries().begin(), {.key = "version", .value = kStoredVersion});
  NDP_TRY(os::AtomicWriteFile(path, doc::ToJson(content) + "\n", options));
  return {};
}

}  // namespace ndp::inventory
