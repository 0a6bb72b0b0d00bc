// What the page and `ndp status` call a GPU, its state and its shares. Pure, any thread.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "report/node_report.h"

namespace ndp::status {

using report::ConditionReport;
using report::GpuReport;
using report::NodeReport;
using report::Tone;

// All GPUs, sorted by index. A GPU that was never readable has only an index, a state and a reason.
std::vector<GpuReport> AllGpus(const NodeReport& node);

// The addresses of missing GPUs that only the PCI bus knows.
std::vector<std::string> UnlistedGpus(const NodeReport& node);

// The index of a GPU. If a GPU leaves the bus, the next one gets its
// index; then both have their PCI address too: "1 (0000:43:00.0)".
std::string GpuName(const NodeReport& node, unsigned index, std::string_view uuid);

// "GPU 1", or "GPUs 1, 3". Empty if there is none.
std::string GpusText(const std::vector<std::string>& names);

// "H100 80GB HBM3", without the maker.
std::string ShortModel(const GpuReport& gpu);
// "8 × H100 80GB HBM3", for each model.
std::vector<std::string> ModelsOf(const NodeReport& node);

// "healthy", "degraded", "needs a reboot (fenced)", or `with_reason` "needs a reset (Xid48)".
std::string StateWords(const GpuReport& gpu, bool with_reason = false);
// "is fenced", or for `several` GPUs "are fenced".
std::string Predicate(const GpuReport& gpu, bool several, bool with_reason = false);
Tone ToneOf(const GpuReport& gpu);

// "team/a, team/b". `if_free` only if we know that no pod holds it.
std::string PodsText(const GpuReport& gpu, const std::vector<std::string>& pods,
                     std::string_view if_free);

// Of its GPU instance: "3g.40gb", also for a "1c.3g.40gb".
std::string InstanceProfile(const report::MigReport& mig);
// "7 × mig-1g.10gb"
std::string OfferedText(const GpuReport& gpu);
// "4 shares, time-slicing, 3 GiB each". Empty if it is not shared.
std::string SharingText(const NodeReport& node, const GpuReport& gpu);
// Also if claims still have parts of its memory after the setting was turned off.
bool IsSharedByMemory(const GpuReport& gpu);
// "50 GiB", "79.6 GiB", "100 MiB"
std::string AmountText(std::uint64_t mib);

// Empty if there is none.
template <typename T>
std::string NumberText(std::optional<T> number) {
  return number ? std::to_string(*number) : "";
}

// "3 minutes ago", or the time itself if one of the two cannot be read.
std::string Ago(const NodeReport& node, const std::string& then);

// By index, UUID (also of a MIG device) or PCI address. kNotFound lists the known GPUs.
Result<GpuReport> FindGpu(const NodeReport& node, std::string_view name);

}  // namespace ndp::status
