#include "nvml/driver_search.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <utility>

#include "base/text.h"
#include "nvml/ld_cache.h"

namespace ndp::nvml {
namespace {

// Those of NVIDIA's CDI generator, in its order.
constexpr std::array<std::string_view, 11> kUsualDirectories = {
    "/",
    "/usr/lib64",
    "/usr/lib/x86_64-linux-gnu",
    "/usr/lib/aarch64-linux-gnu",
    "/usr/lib/x86_64-linux-gnu/nvidia/current",
    "/usr/lib/aarch64-linux-gnu/nvidia/current",
    "/lib64",
    "/lib/x86_64-linux-gnu",
    "/lib/aarch64-linux-gnu",
    "/lib/x86_64-linux-gnu/nvidia/current",
    "/lib/aarch64-linux-gnu/nvidia/current"};

constexpr std::array<std::string_view, 6> kOtherDirectories = {
    "/run/opengl-driver/lib",    // NixOS
    "/usr/local/glibc/usr/lib",  // Talos has used these three
    "/usr/local/glibc/lib",     "/usr/local/lib", "/usr/lib", "/lib"};

constexpr std::array<std::string_view, 6> kDefaultPath = {
    "/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"};
constexpr std::array<std::string_view, 2> kOtherPath = {
    "/opt/bin",                    // Flatcar
    "/run/current-system/sw/bin",  // NixOS
};

constexpr const char* kOperatorDriver = "/run/nvidia/driver";  // also on OpenShift
constexpr const char* kGkeCosDriver = "/home/kubernetes/bin/nvidia";
constexpr const char* kGkeUbuntuDriver = "/opt/nvidia";

// Of cache entries, configuration files and directories. Limits the time that broken files cost.
constexpr std::size_t kMaxFollowed = 1000;

// Not libcudart, libnvrtc and the rest of the CUDA toolkit, which is often on a network file
// system.
bool MayBeOfDriver(std::string_view name) {
  constexpr std::string_view kPrefixes[] = {"libcuda.", "libcudadebugger.", "libnvcuvid.",
                                            "libnvoptix."};
  return name.contains("nvidia") ||
         std::ranges::any_of(kPrefixes, [name](auto prefix) { return name.starts_with(prefix); });
}

std::optional<std::string> FindNvml(const os::HostFs& root) {
  const DriverRoot files(root);
  return DriverSearch(files).Library(kNvmlLibrary);
}

// An ordinary node can have a part of its driver in /opt/nvidia, and the rest in the usual places.
bool HasWholeDriver(const os::HostFs& directory, const DriverRoot& node) {
  const DriverRoot files(directory);
  DriverSearch search(files);
  return search.Library("libcuda.so.1") && search.Program("nvidia-smi") &&
         !DriverSearch(node).Program("nvidia-smi");
}

}  // namespace

bool HasDriver(const os::HostFs& root) { return FindNvml(root).has_value(); }

std::string VersionInName(std::string_view library) {
  constexpr std::string_view kBefore = ".so.";
  const std::string_view name = BaseName(library);
  if (!WildcardMatch("*.so.*.*", name)) return "";
  return std::string(name.substr(name.find(kBefore) + kBefore.size()));
}

std::optional<std::string> ReadModuleVersion(const os::HostFs& host) {
  const auto text = host.Read("/proc/driver/nvidia/version");
  if (!text.ok()) return std::nullopt;
  // "NVRM version: NVIDIA UNIX x86_64 Kernel Module  580.65.06  Wed Jul …"
  for (const auto word : Split(std::string_view(*text).substr(0, text->find('\n')), ' ')) {
    if (word.contains('.') && word.front() >= '0' && word.front() <= '9') return std::string(word);
  }
  return "";
}

std::optional<std::string> FindDriverDirectory(const os::HostFs& node, const os::HostFs& host,
                                               const std::optional<std::string>& configured) {
  const DriverRoot root(node);
  const auto below = [&node](const std::string& path) { return os::HostFs(node.Path(path)); };
  std::vector<std::string> others = {kOperatorDriver, kGkeCosDriver, kGkeUbuntuDriver};
  if (configured) others = {root.Followable(*configured)};
  const auto nvml = FindNvml(node);
  if (!nvml) {
    const auto found = std::ranges::find_if(others, HasDriver, below);
    return found == others.end() ? std::nullopt : std::optional(*found);
  }
  // An installer can register its directory with the node's loader. The known directories are
  // compared as text, because /home can be a network mount that hangs.
  for (const std::string& path : others) {
    const std::string real = configured ? root.Resolve(path).value_or(path) : path;
    if (!nvml->starts_with(real + "/") || !HasDriver(below(path))) continue;
    if (configured || path != kGkeUbuntuDriver || HasWholeDriver(below(path), root)) return path;
  }
  // A package can leave the NVML of another driver on the node.
  const std::string loaded = ReadModuleVersion(host).value_or("");
  const std::string version = VersionInName(*nvml);
  if (loaded.empty() || version.empty() || version == loaded) return "/";
  const std::string other = root.Followable(others.front());
  return VersionInName(FindNvml(below(other)).value_or("")) == loaded ? other : "/";
}

bool IsGkeDriverDirectory(std::string_view directory) {
  const std::string clean = CleanPath(directory);
  return clean == kGkeCosDriver || clean == kGkeUbuntuDriver;
}

std::string FindMountedRoot(const std::string& mounted, const os::HostFs& host) {
  const os::HostFs files(mounted);
  if (!files.Exists("/")) return host.root();
  // Only the Operator's start script knows that its mount is empty.
  const bool is_empty = !files.IsDirectory("/usr") && !HasDriver(files);
  return is_empty && os::HostFs("/host").IsDirectory("/usr") ? "/host" : mounted;
}

std::string DetectDriverRoot(const std::string& mounted, const os::HostFs& host) {
  const std::string root = AbsoluteFrom(FindMountedRoot(mounted, host));
  return JoinPath(root, FindDriverDirectory(os::HostFs(root), host).value_or("/"));
}

bool IsOnDefaultPath(std::string_view directory) {
  return std::ranges::find(kDefaultPath, directory) != kDefaultPath.end();
}

void DriverSearch::ReadCache() {
  if (std::exchange(cache_read_, true)) return;
  auto text = root_.Read("/etc/ld.so.cache");
  if (text.ok()) {
    cache_ = *std::move(text);
    auto paths = ParseLdCache(cache_);
    if (paths.ok()) {
      cached_ = *std::move(paths);
    } else {
      root_.Note(fmt::format("/etc/ld.so.cache: {}", paths.error().message()));
    }
  } else if (text.error().code() != Code::kNotFound) {
    root_.Note(text.error().message());
  }
}

// The cache has the SONAMEs of libraries, which are links to the files with a version. All names of
// a library begin alike, so we follow only those that begin like the pattern.
DriverSearch::Paths DriverSearch::FindInCache(std::string_view pattern) {
  ReadCache();
  std::string_view start = pattern.substr(0, pattern.find('*'));
  start = start.substr(0, start.find(".so"));
  std::vector<std::string> found;
  std::set<std::string_view> followed;
  for (const std::string_view entry : cached_) {
    const std::string_view name = BaseName(entry);
    if (!name.starts_with(start) || !MayBeOfDriver(name) || !followed.insert(entry).second)
      continue;
    if (BaseName(ParentPath(entry)) == "stubs") continue;  // unusable, and maybe on a network mount
    if (followed.size() > kMaxFollowed) break;             // not a real cache
    for (const std::string& path : root_.LinkChain(entry)) {
      if (!WildcardMatch(pattern, BaseName(path)) || !root_.IsFile(path)) continue;
      auto real = root_.Resolve(path);
      if (real && IsPrintablePath(*real)) AppendOnce(found, *std::move(real));
    }
  }
  return found;
}

// A line is a directory, or "include" and patterns of more files.
void DriverSearch::ReadLoaderConfig(const std::string& file, std::set<std::string>& seen) {
  const auto real = root_.Resolve(file);
  if (!real || seen.size() == kMaxFollowed || !seen.insert(*real).second) return;
  std::string text = root_.Read(*real).value_or("");
  std::ranges::replace(text, '\t', ' ');
  constexpr std::string_view kInclude = "include ";
  for (std::string_view line : Split(text, '\n')) {
    line = Trim(line.substr(0, line.find('#')));
    if (line.starts_with('/') && directories_.size() < kMaxFollowed) {
      AppendOnce(directories_, CleanPath(line));
    } else if (line.starts_with(kInclude)) {
      for (const std::string_view pattern : Split(line.substr(kInclude.size()), ' ')) {
        for (const std::string& included : root_.Glob(TargetPath(file, pattern))) {
          ReadLoaderConfig(included, seen);
        }
      }
    }
  }
}

const DriverSearch::Paths& DriverSearch::LibraryDirectories() {
  if (!directories_.empty()) return directories_;
  directories_ = Paths(kUsualDirectories.begin(), kUsualDirectories.end());
  std::set<std::string> seen;
  ReadLoaderConfig("/etc/ld.so.conf", seen);
  for (const std::string_view directory : kOtherDirectories) {
    AppendOnce(directories_, std::string(directory));
  }
  return directories_;
}

// The CUDA toolkit has libraries with the driver's names in "stubs" and "compat". They are not the
// ones that pods get.
bool DriverSearch::IsUsable(const std::string& real) const {
  const std::string_view directory = BaseName(ParentPath(real));
  return directory != "stubs" && directory != "compat" && !root_.Is32BitLibrary(real);
}

DriverSearch::Paths DriverSearch::FindIn(const Paths& directories, std::string_view pattern) const {
  Paths patterns;
  for (const std::string& directory : directories) patterns.push_back(JoinPath(directory, pattern));
  return root_.FindFiles(patterns);
}

DriverSearch::Paths DriverSearch::FindUsableIn(const Paths& directories,
                                               std::string_view pattern) const {
  Paths found = FindIn(directories, pattern);
  std::erase_if(found, [this](const std::string& file) { return !IsUsable(file); });
  return found;
}

std::optional<DriverSearch::Match> DriverSearch::FindSoname(std::string_view soname) {
  for (const std::string& file : FindInCache(soname)) {
    if (IsUsable(file)) return Match{.file = file};
  }
  for (const std::string& directory : LibraryDirectories()) {
    const Paths found = FindUsableIn({directory}, soname);
    if (!found.empty()) return Match{.file = found.front(), .directory = directory};
  }
  return std::nullopt;
}

std::optional<std::string> DriverSearch::Library(std::string_view soname) {
  const auto found = FindSoname(soname);
  return found ? std::optional(found->file) : std::nullopt;
}

DriverSearch::Paths DriverSearch::OptionalLibraries(std::string_view pattern) {
  Paths found = FindIn(Paths(kUsualDirectories.begin(), kUsualDirectories.end()), pattern);
  if (found.empty()) found = FindInCache(pattern);
  if (!found.empty()) return found;
  Paths directories(kOtherDirectories.begin(), kOtherDirectories.end());
  const auto nvml = FindSoname(kNvmlLibrary);
  const auto is_usual = [](std::string_view directory) {
    return std::ranges::count(kUsualDirectories, directory) > 0;
  };
  if (nvml && nvml->directory.empty()) {
    // It may be a network mount, and the cache covers it.
    std::erase(directories, "/usr/local/lib");
  } else if (nvml) {
    // Then only /etc/ld.so.conf says where this driver, or another part of it, is.
    const bool is_configured =
        !is_usual(nvml->directory) && std::ranges::count(kOtherDirectories, nvml->directory) == 0;
    const bool may_be_split = cached_.empty() && !is_usual(ParentPath(nvml->file));
    if (is_configured || may_be_split) directories = LibraryDirectories();
  }
  // Only a link may lead to the driver's directory, as with Debian's alternatives.
  if (nvml) AppendOnce(directories, std::string(ParentPath(nvml->file)));
  return FindUsableIn(directories, pattern);
}

DriverSearch::Paths DriverSearch::Libraries(std::string_view pattern) {
  Paths found = OptionalLibraries(pattern);
  if (!found.empty() || !FindInCache(kNvmlLibrary).empty()) return found;
  return FindUsableIn(LibraryDirectories(), pattern);
}

std::optional<std::string> DriverSearch::Program(std::string_view name, Paths directories) const {
  directories.insert(directories.end(), kDefaultPath.begin(), kDefaultPath.end());
  directories.insert(directories.end(), kOtherPath.begin(), kOtherPath.end());
  for (const std::string& directory : directories) {
    const std::string path = JoinPath(directory, name);
    if (!root_.IsExecutable(path)) continue;
    // NixOS's programs need a loader from its store. It keeps unchanged copies for containers.
    const std::string unchanged =
        TargetPath(root_.Resolve(path).value_or(path), fmt::format("../origBin/{}", name));
    return IsPrintablePath(unchanged) && root_.IsExecutable(unchanged) ? unchanged : path;
  }
  return std::nullopt;
}

}  // namespace ndp::nvml
