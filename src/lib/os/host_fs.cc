#include "os/host_fs.h"

#include <fcntl.h>
#include <fmt/core.h>
#include <sys/stat.h>
#include <sys/types.h>
#include <unistd.h>
#if __has_include(<sys/sysmacros.h>)
#include <sys/sysmacros.h>
#endif

#include <algorithm>
#include <cerrno>

#include "base/text.h"
#include "os/file_observer.h"
#include "os/file_snapshot.h"
#include "os/unique_fd.h"

namespace ndp::os {
namespace {

// Takes the next field from the line.
std::string_view NextField(std::string_view& line) {
  line = Trim(line);
  const std::size_t end = line.find_first_of(" \t");
  const std::string_view field = line.substr(0, end);
  line.remove_prefix(field.size());
  return field;
}

// Nullopt if the line is about another path.
Result<std::optional<DeviceNode>> ParseDevListLine(std::string_view line, std::string_view wanted) {
  if (NextField(line) != wanted) return std::optional<DeviceNode>();
  const std::string_view kind = NextField(line);
  const auto major = ParseWhole<unsigned>(NextField(line), 10);
  const auto minor = ParseWhole<unsigned>(NextField(line), 10);
  const auto mode = ParseWhole<unsigned>(NextField(line), 8);
  const auto gid = ParseWhole<unsigned>(NextField(line), 10);
  if (kind != "c" || !major || !minor || !mode || !gid) {
    return Error(Code::kInvalidArgument, "expected `path c major minor mode-octal gid`");
  }
  return std::optional(
      DeviceNode{.major = *major, .minor = *minor, .mode = *mode & 07777, .gid = *gid});
}

std::filesystem::path Below(const std::filesystem::path& root, std::string_view path) {
  // lexically_normal removes a ".." at the beginning only from an absolute path.
  const std::filesystem::path absolute =
      (std::filesystem::path("/") / std::filesystem::path(path).relative_path()).lexically_normal();
  const std::filesystem::path relative = absolute.relative_path();
  return relative.empty() ? root : root / relative;
}

Error AccessError(int error, const std::string& context) {
  FileSnapshot::OnError(error);
  return ErrnoError(error, context);
}

}  // namespace

HostFs::HostFs(std::filesystem::path root)
    : root_(root.empty() ? std::filesystem::path("/") : std::move(root)) {}

std::filesystem::path HostFs::Path(std::string_view path) const {
  std::filesystem::path file = Below(root_, path);
  ObserveFile(FileAccess::kLook, file.native());
  FileSnapshot::BeforeLookup(file.native());
  return file;
}

Result<std::string> HostFs::Read(std::string_view path, std::size_t limit) const {
  const std::string file = Path(path).string();
  // O_NONBLOCK, because a pipe in the place of the file must not block us.
  UniqueFd fd(open(file.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY));
  if (!fd) return AccessError(errno, "open " + file);
  std::string text;
  std::size_t size = 0;
  while (true) {
    // The size is not known before: files in /proc and /sys have size 0.
    text.resize(size + std::min<std::size_t>(std::max<std::size_t>(size, 4096), 1 << 20));
    const ssize_t got = read(fd.get(), text.data() + size, text.size() - size);
    if (got < 0 && errno == EINTR) continue;
    if (got < 0) return AccessError(errno, "read " + file);
    if (got == 0) break;
    size += static_cast<std::size_t>(got);
    if (size > limit) {
      return Error(Code::kInvalidArgument,
                   fmt::format("read {}: larger than {} bytes", file, limit));
    }
  }
  text.resize(size);
  ObserveFile(FileAccess::kRead, file, text);
  FileSnapshot::AfterRead(file, text);
  return text;
}

Result<std::vector<std::string>> HostFs::List(std::string_view path) const {
  const std::filesystem::path directory = Path(path);
  FileSnapshot::BeforeListing(directory.native());
  std::error_code error;
  std::vector<std::string> names;
  std::filesystem::directory_iterator entry(directory, error);
  while (!error && entry != std::filesystem::directory_iterator()) {
    names.push_back(entry->path().filename().string());
    entry.increment(error);
  }
  if (error) return AccessError(error.value(), "list " + directory.string());
  ObserveFile(FileAccess::kList, directory.native());
  std::ranges::sort(names);
  return names;
}

bool HostFs::Exists(std::string_view path) const {
  std::error_code error;
  return std::filesystem::exists(Path(path), error);
}

bool HostFs::IsDirectory(std::string_view path) const {
  std::error_code error;
  return std::filesystem::is_directory(Path(path), error);
}

Result<DeviceNode> HostFs::Device(std::string_view path) const {
  const std::string file = Path(path).string();
  struct stat info{};
  const int error = lstat(file.c_str(), &info) == 0 ? 0 : errno;
  if (error == 0 && S_ISCHR(info.st_mode)) {
    return DeviceNode{.major = static_cast<unsigned>(major(info.st_rdev)),
                      .minor = static_cast<unsigned>(minor(info.st_rdev)),
                      .mode = info.st_mode & 07777U,
                      .gid = info.st_gid};
  }
  if (root_ != "/") {
    if (auto list = Read("/dev.list"); list.ok()) {
      const std::string wanted = "/" + Path(path).lexically_relative(root_).string();
      int number = 0;
      for (std::string_view line : Split(*list, '\n')) {
        ++number;
        NDP_TRY(const std::optional<DeviceNode> node,
                ParseDevListLine(line, wanted)
                    .Context(fmt::format("{} line {}", Path("/dev.list").string(), number)));
        if (node) return *node;
      }
    }
  }
  if (error != 0) return AccessError(error, "find device node " + file);
  return Error(Code::kInvalidArgument, file + " is not a character device");
}

std::vector<std::string> HostFs::Devices(std::string_view directory,
                                         std::string_view prefix) const {
  std::vector<std::string> names = List(directory).value_or({});
  if (root_ != "/") {
    const std::string parent = "/" + Path(directory).lexically_relative(root_).string() + "/";
    const std::string list = Read("/dev.list").value_or("");
    for (std::string_view line : Split(list, '\n')) {
      const std::string_view path = NextField(line);
      if (path.starts_with(parent) && path.rfind('/') + 1 == parent.size()) {
        names.emplace_back(path.substr(parent.size()));
      }
    }
  }
  std::erase_if(names, [&](const std::string& name) { return !name.starts_with(prefix); });
  std::ranges::sort(names);
  names.erase(std::ranges::unique(names).begin(), names.end());
  const std::string under_root = Path(directory).string();
  std::erase_if(names, [&](const std::string& name) {
    // Device() would do, but it reads `dev.list` each time.
    struct stat info{};
    const std::string file = fmt::format("{}/{}", under_root, name);
    if (lstat(file.c_str(), &info) == 0 && S_ISCHR(info.st_mode)) {
      ObserveFile(FileAccess::kLook, file);
      return false;
    }
    return root_ == "/" || !Device(fmt::format("{}/{}", directory, name)).ok();
  });
  return names;
}

}  // namespace ndp::os
