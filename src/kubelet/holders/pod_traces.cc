#include "holders/pod_traces.h"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <string_view>
#include <utility>
#include <vector>

#include "base/result.h"
#include "holders/pod_resources_socket.h"

namespace ndp::holders {
namespace {

// The kubelet's --cgroup-root may put `kubepods` this far below the top.
constexpr int kDeepestCgroupRoot = 2;

// "pod1-2", or with systemd "kubepods-burstable-pod1_2.slice". Empty for other cgroups.
std::string PodOfCgroup(std::string_view name) {
  if (name.starts_with("pod")) return std::string(name.substr(3));
  const std::size_t pod = name.rfind("-pod");
  if (pod == std::string_view::npos || !name.ends_with(".slice")) return "";
  name = name.substr(pod + 4);
  std::string uid(name.substr(0, name.rfind('.')));
  std::ranges::replace(uid, '_', '-');
  return uid;
}

// By the pod's UID: its cgroup with the controller `pids`.
using Cgroups = std::map<std::string, std::filesystem::path>;

// The pods in `kubepods`, and in its cgroups for the classes of service.
Status AddPods(const os::HostFs& tree, const os::HostFs& pids, const std::string& directory,
               Cgroups& pods) {
  NDP_TRY(const std::vector<std::string> names, tree.List(directory));
  for (const std::string& name : names) {
    const std::string path = fmt::format("{}/{}", directory, name);
    if (const std::string pod = PodOfCgroup(name); !pod.empty()) {
      pods[pod] = pids.Path(path);
    } else if (name.contains("burstable") || name.contains("besteffort")) {
      NDP_TRY(AddPods(tree, pids, path, pods));
    }
  }
  return {};
}

// Not set if `mount` has no kubelet's tree, as in a container.
std::optional<Cgroups> PodsIn(const std::filesystem::path& mount) {
  // Version 1 has the same tree for each controller.
  const os::HostFs top(mount);
  const bool is_v1 = !top.Exists("cgroup.controllers") && top.IsDirectory("memory");
  const os::HostFs tree(is_v1 ? mount / "memory" : mount), pids(is_v1 ? mount / "pids" : mount);
  std::vector<std::string> level = {"/"};
  for (int depth = 0; depth <= kDeepestCgroupRoot; ++depth) {
    std::optional<Cgroups> pods;
    std::vector<std::string> below;
    for (const std::string& directory : level) {
      for (const std::string& name : tree.List(directory).value_or({})) {
        const std::string path = std::filesystem::path(directory) / name;
        if (name == "kubepods" || name.ends_with("kubepods.slice")) {
          if (!pods) pods.emplace();
          if (!AddPods(tree, pids, path, *pods).ok()) return std::nullopt;
        }
        below.push_back(path);
      }
    }
    if (pods) return pods;
    level = std::move(below);
  }
  return std::nullopt;
}

std::optional<Cgroups> FindCgroups(const config::Settings& settings, const os::HostFs& files) {
  if (auto pods = PodsIn(files.Path(kCgroupsMount))) return pods;
  // The GPU Operator has the node's / at /host.
  for (const std::string& root :
       {settings.common.host_root, settings.common.driver_root_ctr_path, std::string("/host")}) {
    if (auto pods = PodsIn(files.Path(root) / "sys/fs/cgroup")) return pods;
  }
  return std::nullopt;
}

// cgroup.procs would leave out those of other PID namespaces.
bool HasProcesses(const std::filesystem::path& cgroup) {
  const std::string count = os::HostFs(cgroup).Read("pids.current").value_or("");
  return !count.empty() && !count.starts_with('0');
}

}  // namespace

PodTraces ReadPodTraces(const config::Settings& settings, const std::set<std::string>& pods,
                        const os::HostFs& files) {
  PodTraces traces;
  if (const auto cgroups = FindCgroups(settings, files)) {
    traces.cgroups.emplace();
    for (const auto& [pod, cgroup] : *cgroups) {
      traces.cgroups->insert(pod);
      if (pods.contains(pod) && HasProcesses(cgroup)) traces.with_processes.insert(pod);
    }
  }
  const auto root = FindKubeletRoot(settings, FindPodResourcesSocket(settings, files), files);
  if (!root) return traces;
  const os::HostFs directories(*root / "pods");
  const auto all = directories.List("/");
  if (!all.ok()) return traces;
  traces.directories.emplace(all->begin(), all->end());
  for (const std::string& pod : pods) {
    if (!traces.directories->contains(pod)) continue;
    // The directory of each type of volume stays, and so do those of containers that have run.
    const auto types = directories.List(pod + "/volumes");
    const auto is_empty = [&](const std::string& type) {
      const auto volumes = directories.List(fmt::format("{}/volumes/{}", pod, type));
      return volumes.ok() && volumes->empty();
    };
    // In doubt, it has some.
    if (types.ok() ? !std::ranges::all_of(*types, is_empty)
                   : types.error().code() != Code::kNotFound) {
      traces.with_volumes.insert(pod);
    } else if (types.ok() && !types->empty() &&
               !directories.List(pod + "/containers").value_or({}).empty()) {
      traces.after_volumes.insert(pod);
    }
  }
  return traces;
}

}  // namespace ndp::holders
