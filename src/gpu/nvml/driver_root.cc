#include "nvml/driver_root.h"

#include <elf.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <climits>

#include "base/text.h"
#include "doc/json.h"
#include "nvml/elf.h"
#include "os/file_observer.h"
#include "os/file_snapshot.h"
#include "os/unique_fd.h"

namespace ndp::nvml {
namespace {

constexpr int kMaxSymlinks = 40;  // as the kernel
// A driver has a few hundred. More would take minutes, here and in each container.
constexpr std::size_t kMaxMatches = 5000;

// Passes the result of a system call through. After an I/O error, a search must be repeated.
template <typename T>
T Reported(T result) {
  if (result < 0) os::FileSnapshot::OnError(errno);
  return result;
}

std::optional<std::string> ReadLinkAt(const std::string& file) {
  std::array<char, PATH_MAX> target{};
  const ssize_t size = readlink(file.c_str(), target.data(), target.size());
  if (size < 0 || static_cast<std::size_t>(size) == target.size()) return std::nullopt;
  return std::string(target.data(), static_cast<std::size_t>(size));
}

}  // namespace

bool IsPrintablePath(std::string_view path) {
  return doc::ToJson(path) == fmt::format("\"{}\"", path);
}

void AppendOnce(std::vector<std::string>& to, std::string text) {
  if (std::ranges::find(to, text) == to.end()) to.push_back(std::move(text));
}

DriverRoot::DriverRoot(const os::HostFs& fs) : fs_(fs), prefix_(fs.root().string()) {
  while (prefix_.ends_with('/')) prefix_.pop_back();
}

// Joins one part after another to a path without links, so that the kernel never follows a link.
std::optional<std::string> DriverRoot::Walk(std::string_view path, bool* leaves) const {
  int links_left = kMaxSymlinks;
  std::vector<std::string> todo;  // reversed
  const auto push = [&todo](std::string_view text) {
    const std::vector<std::string_view> parts = Split(text, '/');
    todo.insert(todo.end(), parts.rbegin(), parts.rend());
  };
  push(path);
  std::string real = "/";
  while (!todo.empty()) {
    const std::string part = std::move(todo.back());
    todo.pop_back();
    if (part.empty() || part == ".") continue;
    if (part == "..") {
      if (real == "/" && leaves != nullptr) *leaves = true;
      real = ParentPath(real);
      continue;
    }
    std::string next = fmt::format("{}/{}", real == "/" ? "" : real, part);
    struct stat info{};
    const std::string file = FileOf(next);
    os::FileSnapshot::BeforeLookup(file);
    if (Reported(lstat(file.c_str(), &info)) != 0) return std::nullopt;
    os::ObserveFile(os::FileAccess::kDriverLook, file);
    if (!S_ISLNK(info.st_mode)) {
      real = std::move(next);
      continue;
    }
    const auto target = ReadLinkAt(file);
    if (!target || --links_left < 0) return std::nullopt;
    if (target->starts_with('/')) {
      real = "/";
      if (leaves != nullptr) *leaves = true;
    }
    push(*target);
  }
  return real;
}

std::optional<std::string> DriverRoot::ResolveDirectory(std::string_view directory) const {
  if (const auto known = directories_.find(directory); known != directories_.end())
    return known->second;
  return directories_.emplace(directory, Walk(directory)).first->second;
}

std::optional<std::string> DriverRoot::Resolve(std::string_view path) const {
  std::string clean = CleanPath(path);
  if (clean == "/") return clean;
  const auto directory = ResolveDirectory(ParentPath(clean));
  if (!directory) return std::nullopt;
  return Walk(JoinPath(*directory, BaseName(clean)));
}

std::optional<std::filesystem::path> DriverRoot::Locate(std::string_view path) const {
  const auto real = Resolve(path);
  if (!real) return std::nullopt;
  return FileOf(*real);
}

std::string DriverRoot::Followable(std::string_view path) const {
  std::string clean = CleanPath(path);
  bool leaves = false;
  auto real = Walk(clean, &leaves);
  return real && leaves ? *std::move(real) : clean;
}

std::optional<std::string> DriverRoot::ReadLink(std::string_view path) const {
  const std::string clean = CleanPath(path);
  const auto directory = ResolveDirectory(ParentPath(clean));
  if (!directory) return std::nullopt;
  const std::string file = FileOf(JoinPath(*directory, BaseName(clean)));
  os::ObserveFile(os::FileAccess::kDriverLook, file);
  os::FileSnapshot::BeforeLookup(file);
  return ReadLinkAt(file);
}

std::vector<std::string> DriverRoot::LinkChain(std::string_view path) const {
  std::vector<std::string> chain = {CleanPath(path)};
  while (chain.size() <= kMaxSymlinks) {
    const auto target = ReadLink(chain.back());
    if (!target) break;
    chain.push_back(TargetPath(chain.back(), *target));
  }
  return chain;
}

mode_t DriverRoot::ModeOf(std::string_view path) const {
  const auto real = Resolve(path);
  struct stat info{};
  return real && Reported(lstat(FileOf(*real).c_str(), &info)) == 0 ? info.st_mode : 0;
}

bool DriverRoot::IsFile(std::string_view path) const {
  const mode_t mode = ModeOf(path);
  return mode != 0 && !S_ISDIR(mode);
}

bool DriverRoot::IsDirectory(std::string_view path) const { return S_ISDIR(ModeOf(path)); }

bool DriverRoot::IsExecutable(std::string_view path) const {
  const mode_t mode = ModeOf(path);
  return !S_ISDIR(mode) && (mode & 0111) != 0;
}

const std::vector<std::string>& DriverRoot::List(const std::string& real_directory) const {
  auto known = listings_.find(real_directory);
  if (known == listings_.end()) {
    // A directory that cannot be read counts as empty.
    known = listings_.emplace(real_directory, fs_.List(real_directory).value_or({})).first;
  }
  return known->second;
}

std::vector<std::string> DriverRoot::Match(std::string_view pattern) const {
  const std::string clean = CleanPath(pattern);
  std::vector<std::string> found = {"/"};
  for (const std::string_view part : Split(clean, '/')) {
    if (part.empty()) continue;
    std::vector<std::string> next;
    for (const std::string& directory : found) {
      if (!part.contains('*')) {
        next.push_back(JoinPath(directory, part));
        continue;
      }
      const auto real = ResolveDirectory(directory);
      if (!real) continue;
      for (const std::string& name : List(*real)) {
        if (!WildcardMatch(part, name) || !IsPrintablePath(name)) continue;
        if (matches_ == kMaxMatches) {
          Note(fmt::format("more than {} file names match: the rest is left out", kMaxMatches));
          break;
        }
        ++matches_;
        next.push_back(JoinPath(directory, name));
      }
    }
    found = std::move(next);
  }
  return found;
}

std::vector<std::string> DriverRoot::Glob(std::string_view pattern) const {
  std::vector<std::string> found = Match(pattern);
  std::erase_if(found, [this](const std::string& path) { return !IsFile(path); });
  return found;
}

std::vector<std::string> DriverRoot::FindFiles(std::span<const std::string> patterns) const {
  std::vector<std::string> found;
  for (const std::string& pattern : patterns) {
    for (const std::string& path : Glob(pattern)) {
      auto real = Resolve(path);
      if (real && IsPrintablePath(*real)) AppendOnce(found, *std::move(real));
    }
  }
  return found;
}

Result<std::string> DriverRoot::ResolveRegular(std::string_view path) const {
  auto real = Resolve(path);
  if (!real) return Error(Code::kNotFound, fmt::format("{}: no such file", path));
  if (!S_ISREG(ModeOf(*real))) {
    return Error(Code::kInvalidArgument, fmt::format("{}: not a regular file", *real));
  }
  return *std::move(real);
}

Result<std::string> DriverRoot::Read(std::string_view path) const {
  NDP_TRY(const std::string real, ResolveRegular(path));
  return fs_.Read(real);
}

Result<os::UniqueFd> DriverRoot::Open(std::string_view path) const {
  NDP_TRY(const std::string real, ResolveRegular(path));
  // O_NONBLOCK: a FIFO may have taken its place.
  os::UniqueFd fd(Reported(
      open(FileOf(real).c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY)));
  if (!fd) return ErrnoError(errno, "open " + real);
  return fd;
}

bool DriverRoot::Is32BitLibrary(std::string_view path) const {
  const auto fd = Open(path);
  std::array<char, EI_NIDENT> start{};
  return fd.ok() && Reported(read(fd->get(), start.data(), start.size())) == EI_NIDENT &&
         std::string_view(start.data(), SELFMAG) == ELFMAG && start[EI_CLASS] == ELFCLASS32;
}

Result<std::optional<std::string>> DriverRoot::Soname(std::string_view path) const {
  NDP_TRY(const os::UniqueFd fd, Open(path));
  return ReadSoname([&fd](std::uint64_t offset, std::span<std::byte> into) -> std::size_t {
           if (offset > static_cast<std::uint64_t>(LLONG_MAX)) return 0;
           const ssize_t got =
               Reported(pread(fd.get(), into.data(), into.size(), static_cast<off_t>(offset)));
           return got < 0 ? 0 : static_cast<std::size_t>(got);
         })
      .Context(path);
}

}  // namespace ndp::nvml
