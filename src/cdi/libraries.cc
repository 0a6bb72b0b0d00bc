#include "cdi/libraries.h"

#include <fmt/format.h>

#include <array>
#include <set>
#include <span>

#include "base/text.h"
#include "cdi/ld_cache.h"

namespace ndp::cdi {
namespace {

constexpr std::array<std::string_view, 11> kSearchDirectories = {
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

// The driver installs these without its version in their names, or the distribution has its own.
constexpr std::array<std::string_view, 11> kExplicitLibraries = {"libEGL.so",
                                                                 "libGL.so",
                                                                 "libGLESv1_CM.so",
                                                                 "libGLESv2.so",
                                                                 "libGLX.so",
                                                                 "libGLdispatch.so",
                                                                 "libOpenCL.so",
                                                                 "libOpenGL.so",
                                                                 "libnvidia-api.so",
                                                                 "libnvidia-egl-xcb.so",
                                                                 "libnvidia-egl-xlib.so"};

constexpr std::size_t kMaxFollowed = 1000;

std::vector<std::string> FindIn(const DriverRoot& root, const auto& directories,
                                std::string_view pattern) {
  std::vector<std::string> patterns;
  for (const std::string_view directory : directories)
    patterns.push_back(JoinPath(directory, pattern));
  return root.FindFiles(patterns);
}

// What follows "libcuda.so." or "libnvidia-ml.so." in the name of the first file found.
Result<std::string> FindVersion(const DriverRoot& root, LibraryLocator& locator,
                                std::string_view version) {
  const std::string suffix(version.empty() ? "*.*" : version);
  for (const std::string_view library : {"libcuda.so.", "libnvidia-ml.so."}) {
    const auto files = locator.Find(fmt::format("{}{}", library, suffix));
    if (files.empty()) continue;
    const std::string_view name = BaseName(files.front());
    if (name.starts_with(library) && name.size() > library.size()) {
      return std::string(name.substr(library.size()));
    }
  }
  return Error(
      Code::kNotFound,
      fmt::format("neither libcuda.so.{0} nor libnvidia-ml.so.{0} was found below the "
                  "driver root, which the plugin sees at {1}{2}: set "
                  "--driver-root-ctr-path to the directory where it is (/ if the program runs "
                  "on the node itself)",
                  suffix, root.fs().root().string(),
                  root.IsDirectory("/") ? "" : ", which does not exist"));
}

// "libcuda.so" of "libcuda.so.1"; empty if there is no such part.
std::string_view WithoutVersion(std::string_view name) {
  while (!name.ends_with(".so")) {
    const std::size_t dot = name.rfind('.');
    if (dot == std::string_view::npos) return {};
    name = name.substr(0, dot);
  }
  return name;
}

// Links that do not follow from a library's SONAME: programs open libcuda.so, and GLVND looks for
// libGLX_indirect.so.0.
std::optional<std::string> WellKnownLink(std::string_view directory, std::string_view name) {
  const auto link = [&](std::string_view target, std::string_view as) {
    return SymlinkArg(target, JoinPath(directory, as));
  };
  if (WildcardMatch("libcuda.so.*.*", name)) return link("libcuda.so.1", "libcuda.so");
  if (WildcardMatch("libGLX_nvidia.so.*.*", name)) return link(name, "libGLX_indirect.so.0");
  if (WildcardMatch("libnvidia-opticalflow.so.*.*", name)) {
    return link("libnvidia-opticalflow.so.1", "libnvidia-opticalflow.so");
  }
  return std::nullopt;
}

// The SONAME, or the file name if the library has none; nullopt, with a warning, if it is unusable.
std::optional<std::string> SonameOf(const Discovery& discovery, const std::string& file) {
  const auto read = discovery.driver().Soname(file);
  if (!read.ok()) {
    discovery.Warn(
        fmt::format("no links for library {}: {}", BaseName(file), read.error().message()));
    return std::nullopt;
  }
  std::string soname = read->value_or(std::string(BaseName(file)));
  // A link must stay in the library's directory.
  if (soname.contains('/') || !IsPrintablePath(soname)) {
    discovery.Warn(fmt::format("no links for library {}: its SONAME is not a file name", file));
    return std::nullopt;
  }
  return soname;
}

// Only links that the host has too.
void AppendSonameLinks(const Discovery& discovery, const std::string& file,
                       std::vector<std::string>& links) {
  const std::string_view name = BaseName(file);
  const std::optional<std::string> soname = SonameOf(discovery, file);
  if (!soname) return;
  const auto add = [&](std::string_view target, std::string_view as) {
    const std::string path = JoinPath(ParentPath(file), as);
    if (as.empty() || as == target || !discovery.driver().ReadLink(path)) return;
    AppendOnce(links, SymlinkArg(target, path));
  };
  add(name, *soname);
  const std::string_view target = soname->empty() ? name : *soname;
  add(target, WithoutVersion(target));
}

}  // namespace

void LibraryLocator::ReadCache() {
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
std::vector<std::string> LibraryLocator::FindInCache(std::string_view pattern) {
  ReadCache();
  std::string_view start = pattern.substr(0, pattern.find('*'));
  start = start.substr(0, start.find(".so"));
  std::vector<std::string> found;
  std::set<std::string_view> followed;
  for (const std::string_view entry : cached_) {
    if (!BaseName(entry).starts_with(start) || !followed.insert(entry).second) continue;
    if (followed.size() > kMaxFollowed) break;  // not a real cache
    for (const std::string& path : root_.LinkChain(entry)) {
      if (!WildcardMatch(pattern, BaseName(path)) || !root_.IsFile(path)) continue;
      auto real = root_.Resolve(path);
      if (real && IsPrintablePath(*real)) AppendOnce(found, *std::move(real));
    }
  }
  return found;
}

std::vector<std::string> LibraryLocator::Find(std::string_view pattern) {
  std::vector<std::string> found = FindIn(root_, kSearchDirectories, pattern);
  return found.empty() ? FindInCache(pattern) : found;
}

Result<DriverLibraries> DiscoverLibraries(const Discovery& discovery, LibraryLocator& locator,
                                          std::string_view version) {
  // It becomes part of patterns and paths.
  if (version.find_first_of("*/") != std::string_view::npos) {
    return Error(Code::kInvalidArgument, fmt::format("\"{}\" is not a driver version", version));
  }
  const DriverRoot& root = discovery.driver();
  DriverLibraries libraries;
  NDP_TRY(libraries.version, FindVersion(root, locator, version));
  for (const std::string& file : locator.Find(fmt::format("lib*.so.{}", libraries.version))) {
    AppendOnce(libraries.directories, std::string(ParentPath(file)));
  }
  const auto add = [&](const std::vector<std::string>& directories, std::string_view pattern) {
    for (std::string& file : FindIn(root, directories, pattern)) {
      AppendOnce(libraries.files, std::move(file));
    }
  };
  std::vector<std::string> directories = libraries.directories;
  for (const std::string& directory : libraries.directories)
    directories.push_back(JoinPath(directory, "vdpau"));
  add(directories, fmt::format("*.so.{}", libraries.version));
  add(libraries.directories, "libnvidia-nvvm70.so.*");  // of older drivers; has its own version
  if (discovery.options().has(config::CdiFeature::kEnableExplicitDriverLibraries)) {
    for (const std::string_view name : kExplicitLibraries) add(libraries.directories, name);
  }
  return libraries;
}

std::vector<std::string> LibraryLinks(const Discovery& discovery,
                                      const std::vector<std::string>& files) {
  std::vector<std::string> links;
  for (const std::string& file : files) {
    const std::string_view name = BaseName(file);
    if (auto link = WellKnownLink(ParentPath(file), name)) AppendOnce(links, *std::move(link));
    if (WildcardMatch("*.*.*", name)) AppendSonameLinks(discovery, file, links);
  }
  return links;
}

std::vector<std::string> LibraryNames(const Discovery& discovery, const std::string& file) {
  const std::string soname = SonameOf(discovery, file).value_or("");
  std::vector<std::string> names = {soname.empty() ? std::string(BaseName(file)) : soname};
  for (const std::string& link : LibraryLinks(discovery, {file})) {
    AppendOnce(names, std::string(BaseName(link)));
  }
  return names;
}

}  // namespace ndp::cdi
