// Writes the files that this process looks at to the journal. This file decides what a recording
// may contain.
#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <filesystem>
#include <set>

#include "base/mutex.h"
#include "base/path.h"
#include "base/text.h"
#include "nvml/driver_root.h"
#include "nvml/ld_cache.h"
#include "os/file_observer.h"
#include "os/host_fs.h"
#include "record/journal.h"
#include "record/recording.h"

namespace ndp::record {
namespace {

using os::FileAccess;
using FileKind = NodeFile::Kind;

// Of other files, only the name is recorded: those of a container runtime can have passwords.
constexpr std::array<std::string_view, 11> kWithContent = {"/sys/*",
                                                           "/proc/driver/*",
                                                           "/proc/devices",
                                                           "/proc/meminfo",
                                                           "/proc/modules",
                                                           "/proc/sys/kernel/*",
                                                           "/proc/*/comm",
                                                           "/dev/kmsg",
                                                           "/etc/ld.so.*",
                                                           "/etc/nv_tegra_release",
                                                           "/etc/nvidia-container-runtime/*.csv"};
constexpr std::array<std::string_view, 5> kWithoutContent = {"/dev/nv*", "/dev/dri/*", "/dev/dxg",
                                                             "/dev/gdrdrv", "/usr/lib/wsl/*"};

// A serial number can follow these bytes of a PCI device's configuration.
constexpr std::size_t kBasicPciConfig = 256;
constexpr int kMaxLinksInPath = 40;

bool MatchesAny(std::span<const std::string_view> patterns, std::string_view path) {
  return std::ranges::any_of(patterns, [&](auto pattern) { return WildcardMatch(pattern, path); });
}

// They name the node's pods and programs.
bool IsPrivate(std::string_view path) {
  return path.starts_with("/proc/self") || path.contains("/.ndp-sim") ||
         (path.starts_with("/sys/fs/cgroup/") && ParentPath(path) != "/sys/fs/cgroup");
}

std::string RealPath(const std::string& path) {
  std::error_code error;
  const std::string real = std::filesystem::canonical(path, error);
  return error ? CleanPath(AbsoluteFrom(path)) : real;
}

// The rest of the cache would list all software of the node.
std::string DriverEntries(std::string_view cache) {
  std::string paths;
  for (const std::string_view path : nvml::ParseLdCache(cache).value_or({})) {
    const std::string_view name = BaseName(path);
    if (name.contains("nvidia") || name.starts_with("libnv") || name.starts_with("libcuda")) {
      paths.append(path).append("\n");
    }
  }
  return paths;
}

// What ndp reads of a line of this file. The rest can name people, hosts and other software.
std::string_view UsedPart(std::string_view path, std::string_view line, bool is_first) {
  const auto only_if = [&line](bool used) { return used ? line : std::string_view(); };
  if (path.starts_with("/etc/ld.so.")) {
    line = Trim(line.substr(0, line.find('#')));
    return only_if(line.starts_with('/') || line.starts_with("include"));
  }
  if (path.ends_with(".csv")) return only_if(!Trim(line).starts_with('#'));
  if (path == "/proc/devices") return only_if(line.contains("nvidia") || line.ends_with(':'));
  if (path == "/proc/modules") return only_if(line.starts_with("nvidia"));
  if (path.ends_with("/information")) return only_if(line.starts_with("Device Minor:"));
  return only_if(is_first);
}

std::string UsedParts(std::string_view path, std::string_view text) {
  constexpr std::array<std::string_view, 8> kPartlyUsed = {"/etc/ld.so.*",
                                                           "/etc/*.csv",
                                                           "/etc/nv_tegra_release",
                                                           "/proc/devices",
                                                           "/proc/meminfo",
                                                           "/proc/modules",
                                                           "/proc/driver/nvidia/version",
                                                           "/proc/driver/*/information"};
  if (!MatchesAny(kPartlyUsed, path)) return std::string(text);
  std::string parts;
  bool is_first = true;
  for (const std::string_view line : Split(text, '\n')) {
    const std::string_view part = UsedPart(path, line, is_first);
    if (!part.empty()) parts.append(part).append("\n");
    is_first = false;
  }
  return parts;
}

// One of the roots.
class Tree {
 public:
  Tree(const std::string& root, std::string recorded_as)
      : given_(CleanPath(AbsoluteFrom(root))),
        files_(RealPath(root)),
        recorded_as_(std::move(recorded_as)) {}

  // The path within the tree.
  std::optional<std::string> Find(std::string_view path) const {
    for (const std::string& root : {given_, files_.root().string()}) {
      if (IsAtOrBelow(path, root)) return CleanPath(path.substr(root.size()));
    }
    return std::nullopt;
  }

  // Records the links on the way, and what is at the end.
  void Record(const std::string& path, FileAccess access, std::string_view text) const {
    const std::string real = FollowLinks(path);
    const auto file = access == FileAccess::kRead || access == FileAccess::kLine
                          ? Content(path, text)
                          : Describe(real);
    if (file) Append(real, *file, access == FileAccess::kLine);
    if (access != FileAccess::kList || !MatchesAny(kWithContent, path + "/")) return;
    for (const std::string& name : files_.List(real).value_or({})) {
      Record(JoinPath(real, name), FileAccess::kLook, "");
    }
  }

 private:
  void Append(std::string_view path, const NodeFile& file, bool more = false) const {
    doc::Value line = FileLine(JoinPath(recorded_as_, path), file);
    if (more) line.Set("more", true);
    AppendToJournal(line);
  }

  std::string FollowLinks(std::string path) const {
    int links = 0;
    for (std::size_t end = 0; end < path.size() && links < kMaxLinksInPath;) {
      end = std::min(path.find('/', end + 1), path.size());
      const std::string part = path.substr(0, end);
      std::error_code not_a_link;
      const std::string target = std::filesystem::read_symlink(files_.Path(part), not_a_link);
      if (not_a_link) continue;
      Append(part, {.kind = FileKind::kLink, .text = target});
      path = JoinPath(TargetPath(part, target), path.substr(end));
      end = 0;
      ++links;
    }
    return path;
  }

  static std::optional<NodeFile> Content(std::string_view path, std::string_view text) {
    if (!MatchesAny(kWithContent, path)) return NodeFile();
    if (path == "/etc/ld.so.cache") return NodeFile{FileKind::kLoaderCache, DriverEntries(text)};
    const std::size_t limit =
        path.ends_with("/config") && path.starts_with("/sys/") ? kBasicPciConfig : kMaxContentBytes;
    return NodeFile{.text = UsedParts(path, text.substr(0, limit))};
  }

  // Reads no file of /proc or /sys: that could wait for a driver that hangs.
  std::optional<NodeFile> Describe(const std::string& real) const {
    if (real.starts_with("/dev/") && real != "/dev/kmsg") {
      if (const auto node = files_.Device(real)) {
        return NodeFile{FileKind::kDevice, fmt::format("{} {} {:04o} {}", node->major, node->minor,
                                                       node->mode, node->gid)};
      }
    }
    struct stat info{};
    if (lstat(files_.Path(real).c_str(), &info) != 0) return std::nullopt;
    if (S_ISDIR(info.st_mode)) return NodeFile{FileKind::kDirectory};
    if (S_ISSOCK(info.st_mode)) return NodeFile{FileKind::kSocket};
    if (BaseName(real).contains(".so") && !MatchesAny(kWithContent, real)) {
      const nvml::DriverRoot root(files_);
      if (const auto soname = root.Soname(real)) {
        return NodeFile{root.Is32BitLibrary(real) ? FileKind::kLibrary32 : FileKind::kLibrary,
                        soname->value_or("")};
      }
    }
    return NodeFile{(info.st_mode & S_IXUSR) != 0 ? FileKind::kProgram : FileKind::kFile};
  }

  std::string given_;
  os::HostFs files_;
  std::string recorded_as_;
};

class FileJournal {
 public:
  explicit FileJournal(const Roots& roots)
      : host_(roots.host, "/"), driver_(roots.driver, RecordedDriverRoot(roots)) {}

  void Observe(FileAccess access, std::string_view file, std::string_view text) {
    const std::string absolute = CleanPath(AbsoluteFrom(file));
    const auto on_host = host_.Find(absolute);
    const auto in_driver = driver_.Find(absolute);
    // One root can be within the other.
    const bool is_driver = in_driver && (!on_host || in_driver->size() <= on_host->size());
    const auto& path = is_driver ? in_driver : on_host;
    if (!path || IsPrivate(*path)) return;
    const bool wanted = (access == FileAccess::kDriverLook && is_driver) ||
                        MatchesAny(kWithContent, *path) || MatchesAny(kWithoutContent, *path);
    if (wanted && (access == FileAccess::kLine || IsFirst(access, absolute))) {
      (is_driver ? driver_ : host_).Record(*path, access, text);
    }
  }

 private:
  bool IsFirst(FileAccess access, const std::string& path) {
    const MutexLock lock(mutex_);
    return seen_.emplace(access, path).second;
  }

  Tree host_, driver_;
  Mutex mutex_;
  std::set<std::pair<FileAccess, std::string>> seen_ NDP_GUARDED_BY(mutex_);
};

FileJournal* file_journal = nullptr;

void OnFileAccess(FileAccess access, std::string_view path, std::string_view text) {
  thread_local bool busy = false;  // recording a file looks at files too
  if (std::exchange(busy, true)) return;
  file_journal->Observe(access, path, text);
  busy = false;
}

}  // namespace

std::string RecordedDriverRoot(const Roots& roots) {
  const std::string driver = RealPath(roots.driver);
  if (driver == RealPath(roots.host)) return "/";
  // Any other name could be a private one. These two are where ndp looks for a driver.
  constexpr const char* kOfGke = "/home/kubernetes/bin/nvidia";
  return driver.ends_with(kOfGke) ? kOfGke : "/run/nvidia/driver";
}

void ObserveFiles(const Roots& roots) {
  file_journal = new FileJournal(roots);
  os::file_observer = OnFileAccess;
}

}  // namespace ndp::record
