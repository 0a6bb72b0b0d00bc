#include "cdi/layout.h"

#include <algorithm>
#include <map>
#include <optional>
#include <set>
#include <string_view>
#include <utility>

#include "cdi/driver_mounts.h"
#include "cdi/hook_program.h"

namespace ndp::cdi {
namespace {

// These stay mounts in kRedHatLibraries, where the links of cuda_links.h lead. So ldconfig cannot
// point them to a newer driver in the image, and CUDA works if no hook runs.
constexpr std::string_view kComputeLibraries[] = {
    "libcuda.so.1", "libnvidia-ml.so.1", "libnvidia-nvvm.so.4", "libnvidia-ptxjitcompiler.so.1"};
// Debian's loader searches it after kDebianLibraries. A mount here leaves that path to a link.
constexpr std::string_view kSpareLibraries = "/usr/lib";

std::string_view PathOfLink(std::string_view link) { return link.substr(link.rfind("::") + 2); }

// Most images have /lib and /lib64 as links into /usr.
std::string InUsr(std::string_view path) {
  return (path.starts_with("/lib") ? "/usr" : "") + std::string(path);
}

// The real file below the driver root. Not set for a mount of ndp's own.
std::optional<std::string> SourceOf(const Discovery& discovery, const Mount& mount) {
  const std::string root = CleanPath(discovery.options().driver_root);
  if (root == "/") return discovery.driver().Resolve(mount.host_path);
  if (!IsBelow(mount.host_path, root)) return std::nullopt;
  return discovery.driver().Resolve(mount.host_path.substr(root.size()));
}

// For a library's name in the loaders' directories: where it stays a mount. Empty if nowhere.
std::string MountedAt(const CdiOptions& options, const std::string& path) {
  const std::string_view name = BaseName(path);
  const bool is_debians = ParentPath(path) == kDebianLibraries;
  if (options.layout == Layout::kMountsAndLinks) {
    // Start scripts link this name again, which fails on a mount.
    return is_debians && name == "libcuda.so" ? JoinPath(kSpareLibraries, name) : path;
  }
  if (std::ranges::count(kComputeLibraries, name) == 0) return "";
  // An image may have one directory as a link to the other, and the hook would then fail.
  return is_debians && options.hooks_may_fail ? JoinPath(kSpareLibraries, name) : path;
}

// The hook gives up at the first link that meets a mount. That can happen if the image has a
// directory as a link to another, so links that have the name of a mount come last.
void KeepLinksFromMounts(DriverPaths& paths) {
  std::set<std::string> mounted;
  std::set<std::string_view> names;
  for (const Mount& mount : paths.mounts) {
    mounted.insert(InUsr(mount.container_path));
    names.insert(BaseName(mount.container_path));
  }
  std::erase_if(paths.links,
                [&](const std::string& link) { return mounted.contains(InUsr(PathOfLink(link))); });
  std::ranges::stable_partition(paths.links, [&](const std::string& link) {
    return !names.contains(BaseName(PathOfLink(link)));
  });
}

}  // namespace

Layout ChooseLayout(const CdiOptions& options, const NodeFacts& facts) {
  if (!facts.toolkit.hook || !options.uses_hook(kLinksHook) || !options.uses_hook(kCacheHook) ||
      facts.runtime.has_crun == Fact::kUnseen) {
    return Layout::kMounts;
  }
  // An older crun makes a root read-only before the hooks run, and we cannot ask for its version.
  const bool may_run_crun = facts.runtime.has_crun == Fact::kYes || facts.toolkit.prefers_crun;
  // Before 1.17.1, the hook does not replace a file that the image has. This one came with 1.17.5.
  const bool may_keep_files = facts.toolkit.hook->lacks.contains(kCompatHook);
  return may_run_crun || may_keep_files ? Layout::kMountsAndLinks : Layout::kLinks;
}

DriverPaths MergePaths(const Discovery& discovery, DriverPaths nvidias,
                       const std::vector<Mount>& plain) {
  std::map<std::string, std::string> real_names;  // container paths, by source
  std::set<std::string> mounted, linked;          // by InUsr
  for (const Mount& mount : nvidias.mounts) {
    mounted.insert(InUsr(mount.container_path));
    if (auto source = SourceOf(discovery, mount)) real_names.emplace(*source, mount.container_path);
  }
  for (const std::string& link : nvidias.links) linked.insert(InUsr(PathOfLink(link)));

  DriverPaths paths = std::move(nvidias);
  for (const Mount& mount : plain) {
    const std::string& path = mount.container_path;
    if (mounted.contains(InUsr(path))) continue;
    const auto real = real_names.find(SourceOf(discovery, mount).value_or(""));
    const bool may_be_link = real != real_names.end() &&
                             (linked.contains(InUsr(path)) || IsBelow(path, kDebianLibraries) ||
                              IsBelow(path, kRedHatLibraries));
    const std::string place = may_be_link ? MountedAt(discovery.options(), path) : path;
    if (!place.empty() && mounted.insert(InUsr(place)).second) {
      paths.mounts.push_back({mount.host_path, place});
    }
    if (place != path && linked.insert(InUsr(path)).second) {
      // Within a directory it is relative, like the one that ldconfig would make.
      const std::string_view file = real->second;
      paths.links.push_back(
          SymlinkArg(ParentPath(file) == ParentPath(path) ? BaseName(file) : file, path));
    }
  }
  KeepLinksFromMounts(paths);
  return paths;
}

std::vector<std::string> SonameLinks(std::vector<std::string> links) {
  std::erase_if(links, [](std::string_view link) {
    const std::string_view name = BaseName(PathOfLink(link));
    const std::string_view target = link.substr(0, link.rfind("::"));
    return !name.contains(".so.") || name == BaseName(target);
  });
  return links;
}

}  // namespace ndp::cdi
