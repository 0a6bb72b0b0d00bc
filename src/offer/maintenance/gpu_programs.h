// The programs that have a GPU open, and how a person stops them. Any thread.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "config/settings.h"

namespace ndp::maintenance {

struct GpuProgram {
  std::string pid, name;
  std::set<std::string> nodes = {};  // the device nodes that it has open
  std::string cgroup = {};           // the text of that file in /proc
  bool child_of_init = false;

  // "4711, dcgm-exporter"
  std::string Text() const { return pid + ", " + name; }
  // It lets go when persistence mode is turned off. The kernel keeps 15 characters of a name.
  bool is_persistence_daemon() const { return name == "nvidia-persiste"; }
  bool IsInPod(std::string uid) const;
  // Whether it is known to run outside of pods, so that no label stops it.
  bool RunsOnHost() const;
};
using GpuPrograms = std::vector<GpuProgram>;

// The programs that have one of these device nodes open, and would keep a reset from working.
// Nullopt if no mount has the /proc of the node. It reads all of /proc, so it is not for the event
// loop.
std::optional<GpuPrograms> FindGpuPrograms(const config::Common& common,
                                           const std::vector<std::string>& device_nodes);
// "4711, dcgm-exporter; 4712, nv-hostengine"
std::string ProgramsText(const GpuPrograms& programs);

// What keeps a GPU open, apart from the pods that use it.
struct Openers {
  GpuPrograms programs = {};
  std::vector<std::string> pods = {};  // whose claims have adminAccess

  bool empty() const { return programs.empty() && pods.empty(); }
  // "these programs have the GPU open: 4711, dcgm-exporter"
  std::string Text() const;
  // The steps that stop them and bring them back. If none is known, those for dcgm-exporter.
  std::string HowToStop(const std::string& node_name, bool pauses_monitors) const;
};

}  // namespace ndp::maintenance
