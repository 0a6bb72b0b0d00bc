#include "maintenance/gpu_programs.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cctype>
#include <filesystem>
#include <span>
#include <string_view>
#include <utility>

#include "base/one_line.h"
#include "base/text.h"
#include "cdi/node_facts.h"
#include "os/host_fs.h"
#include "report/monitor_labels.h"

namespace ndp::maintenance {
namespace {

namespace fs = std::filesystem;

// Whether the process is one of ndp's programs, under any name. NVIDIA's programs have the same
// names, and do not let go of a GPU, so the file decides if we can see it.
bool IsOwnProgram(const fs::path& process, std::string_view name) {
  // The kernel keeps 15 characters of a name.
  constexpr std::string_view kOwn[] = {"ndp", "ndp-kube"};
  constexpr std::string_view kLinks[] = {"nvidia-device-p", "gpu-feature-dis", "mps-control-dae"};
  if (std::ranges::count(kOwn, name) > 0) return true;
  std::error_code error;
  // Never follow the link, because it can lead to a network filesystem that hangs.
  const fs::path program = fs::read_symlink(process / "exe", error);
  if (error) return std::ranges::count(kLinks, name) > 0;
  const std::string file = program.filename();
  return std::ranges::count(kOwn, file.substr(0, file.find(" (deleted)"))) > 0 ||
         program == fs::read_symlink("/proc/self/exe", error);
}

std::set<std::string> OpenNodes(const os::HostFs& proc, const std::string& pid,
                                const std::vector<std::string>& device_nodes) {
  std::set<std::string> open;
  const std::string files = "/" + pid + "/fd/";
  for (const std::string& fd : proc.List(files).value_or({})) {
    std::error_code ignored;  // the process may have ended
    const std::string file = fs::read_symlink(proc.Path(files + fd), ignored);
    for (const std::string& node : device_nodes) {
      if (file.ends_with(node)) open.insert(node);
    }
  }
  return open;
}

// The systemd service or scope in which the program runs outside of pods. Empty if there is none.
std::string UnitOf(const GpuProgram& program) {
  // With cgroup v1, some lines of a container name the service of its runtime.
  if (program.cgroup.contains("kubepods") || program.cgroup.contains("/pod")) return "";
  // With cri-dockerd, only this is visible of another container in our own pod.
  if (program.cgroup.contains(":/../docker-")) return "";
  const auto is_plain = [](unsigned char c) {
    return std::isalnum(c) != 0 || std::string_view("@._-").contains(static_cast<char>(c));
  };
  for (const std::string_view line : Split(program.cgroup, '\n')) {
    const std::string_view unit = line.substr(line.rfind('/') + 1);
    // A kubelet without cgroups for pods leaves only these names.
    if (unit.starts_with("cri-containerd-") || unit.starts_with("crio-")) return "";
    if (unit.ends_with(".scope") ||
        (unit.ends_with(".service") && std::ranges::all_of(unit, is_plain))) {
      return std::string(unit);
    }
  }
  return "";
}

std::string HowToStopOnHost(const GpuProgram& program) {
  const std::string unit = UnitOf(program);
  // Otherwise the service may be sshd or cron.
  if (!program.child_of_init || !unit.ends_with(".service"))
    return fmt::format("stop process {} on the node", program.pid);
  return fmt::format("run `systemctl stop {0}` on the node, and afterwards `systemctl start {0}`",
                     unit);
}

std::string HowToStopGkeExporter(const std::string& label_node) {
  return fmt::format(
      "for GKE's exporter, note the value of the label, run `{} "
      "cloud.google.com/gke-gpu-driver-version=reset`, and afterwards restore the value",
      label_node);
}

std::string HowToStopOperatorsDcgm(const std::string& label_node, bool has_claim) {
  // The claim can belong to another monitor, so the ordinary exporter is always named.
  const auto labels = std::span(report::kMonitorLabels).first(has_claim ? 4 : 2);
  return fmt::format(
      "for the GPU Operator's DCGM, run `{0} {1}=false`, and afterwards `{0} {2}=true`", label_node,
      fmt::join(labels, "=false "), fmt::join(labels, "=true "));
}

}  // namespace

bool GpuProgram::IsInPod(std::string uid) const {
  if (cgroup.contains("pod" + uid)) return true;
  std::ranges::replace(uid, '-', '_');  // as in the name of a systemd slice
  return cgroup.contains("pod" + uid);
}

bool GpuProgram::RunsOnHost() const { return !UnitOf(*this).empty(); }

std::optional<GpuPrograms> FindGpuPrograms(const config::Common& common,
                                           const std::vector<std::string>& device_nodes) {
  // A reset makes these let go, and ndp. The kernel keeps 15 characters of a name.
  constexpr std::string_view kLetGo[] = {"nv-fabricmanage", "nvidia-cuda-mps"};
  std::vector<std::string> roots = cdi::PossibleNodeRoots(common);
  roots.insert(roots.begin(), {common.driver_root_ctr_path, common.host_root});
  for (const fs::path root : roots) {
    const os::HostFs proc(root / "proc");
    // Only the node's own PID namespace has the kernel's threads.
    if (proc.Read("/2/comm").value_or("") != "kthreadd\n") continue;
    GpuPrograms programs;
    for (const std::string& pid : proc.List("/").value_or({})) {
      if (!ParseUnsigned(pid)) continue;
      std::set<std::string> nodes = OpenNodes(proc, pid, device_nodes);
      if (nodes.empty()) continue;
      const auto read = [&](const char* file) {
        return proc.Read(fmt::format("/{}/{}", pid, file)).value_or("");
      };
      std::string name(Trim(read("comm")));
      if (std::ranges::count(kLetGo, name) > 0 || IsOwnProgram(proc.Path("/" + pid), name))
        continue;
      std::erase(name, '`');  // in a message, it would mark a command
      programs.push_back({.pid = pid,
                          .name = OneLine(name),
                          .nodes = std::move(nodes),
                          .cgroup = read("cgroup"),
                          .child_of_init = read("status").contains("\nPPid:\t1\n")});
    }
    return programs;
  }
  return std::nullopt;
}

std::string ProgramsText(const GpuPrograms& programs) {
  std::vector<std::string> texts(programs.size());
  std::ranges::transform(programs, texts.begin(), &GpuProgram::Text);
  return Join(texts, "; ");
}

std::string Openers::Text() const {
  std::vector<std::string> parts;
  if (!programs.empty())
    parts.push_back("these programs have the GPU open: " + ProgramsText(programs));
  if (!pods.empty()) parts.push_back("these pods monitor the GPU: " + Join(pods, ", "));
  return Join(parts, "; ");
}

std::string Openers::HowToStop(const std::string& node_name, bool pauses_monitors) const {
  std::vector<std::string> steps;
  bool in_pod = programs.empty() || !pods.empty();
  bool may_be_dcgm = programs.empty();
  for (const GpuProgram& program : programs) {
    if (program.RunsOnHost()) {
      steps.push_back(HowToStopOnHost(program));
    } else {
      in_pod = true;
      may_be_dcgm |= program.name == "dcgm-exporter" || program.name == "nv-hostengine";
    }
  }
  const std::string label_node = fmt::format("kubectl label node {} --overwrite",
                                             IsDns1123Subdomain(node_name) ? node_name : "NODE");
  if (may_be_dcgm) {
    if (node_name.starts_with("gke-")) steps.push_back(HowToStopGkeExporter(label_node));
    steps.push_back(HowToStopOperatorsDcgm(label_node, /*has_claim=*/!pods.empty()));
  }
  if (in_pod) {
    steps.push_back(fmt::format(
        "for {0} DaemonSet, add the affinity in docs/monitors.md, run `{1} {2}=by-hand`, and "
        "afterwards `{1} {2}-`; delete a pod that has no controller",
        may_be_dcgm ? "another" : "a", label_node, report::kPauseLabel));
    if (!pauses_monitors) steps.emplace_back("with agent.pauseMonitors, ndp sets these labels");
  }
  return Join(steps, "; ");
}

}  // namespace ndp::maintenance
