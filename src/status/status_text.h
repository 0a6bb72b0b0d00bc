// A report as text for people, in 80 columns: what `ndp status` and `ndp topology`
// print. Pure, any thread.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "base/table.h"
#include "report/node_report.h"

namespace ndp::status {

using report::ConditionReport;
using report::GpuReport;
using report::NodeReport;
using report::Tone;

// "H100 80GB HBM3", without the maker.
std::string ShortModel(const GpuReport& gpu);

// All GPUs, sorted by index. A GPU that was never readable has only an index, a state and a reason.
std::vector<GpuReport> AllGpus(const NodeReport& node);

// The index of a GPU. If a GPU leaves the bus, the next one gets its
// index; then both have their PCI address too: "1 (0000:43:00.0)".
std::string GpuName(const NodeReport& node, unsigned index, std::string_view uuid);

// "team/a, team/b". `if_free` only if we know that no pod holds it.
std::string PodsText(const GpuReport& gpu, const std::vector<std::string>& pods,
                     std::string_view if_free);

// Empty if there is none.
template <typename T>
std::string NumberText(std::optional<T> number) {
  return number ? std::to_string(*number) : "";
}

// "3 minutes ago", or the time itself if one of the two cannot be read.
std::string Ago(const NodeReport& node, const std::string& then);

// The answer in one line: "8 GPUs, 7 available. GPU 5 needs a reset."
std::string Summary(const NodeReport& node);

// How bad the summary is; never kOff.
Tone NodeTone(const NodeReport& node);

// `colour`: for a terminal.
std::string StatusText(const NodeReport& node, bool colour);

// By index, UUID (also of a MIG device) or PCI address. kNotFound lists the known GPUs.
Result<GpuReport> FindGpu(const NodeReport& node, std::string_view name);
// Everything about one GPU of the node. `processes`: those that have it open.
std::string GpuText(const NodeReport& node, const GpuReport& gpu, const std::string& processes);

// The links between GPUs as a matrix, as `nvidia-smi topo -m` shows them.
std::string TopologyText(const NodeReport& node);
// Which devices a request would get, and why.
std::string RequestText(const NodeReport& node, const report::Preview& answer);

// As Wrap, but breaks after a colon or semicolon if it can, so that a command can be copied.
std::string WrapStep(std::string_view text, std::size_t indent);

inline constexpr std::string_view kSettingsFromPod =
    "ndp.service has the settings of the plugin's pod, and ignores its own configuration file; "
    "change them where that pod is defined";

// The addresses of missing GPUs that only the PCI bus knows.
std::vector<std::string> UnlistedGpus(const report::NodeReport& node);

}  // namespace ndp::status
