// The answer to "is this node well?" in a few sentences. Pure, any thread.
#pragma once

#include <string>
#include <vector>

#include "status/gpu_words.h"

namespace ndp::status {

// "8 GPUs, 7 healthy, 2 free." Healthy: the kubelet has a Healthy device of it. Free: it is
// healthy, and no pod holds any part of it. That count is left out if it is not known.
std::string CountSentence(const NodeReport& node);

// Whether the driver fails, or has stopped answering, for all GPUs.
bool DriverIsUnusable(const NodeReport& node);
// False if the kubelet lacks one of the resources.
bool IsRegistered(const NodeReport& node);
inline constexpr char kRegisterStep[] =
    "check that the kubelet runs, and read its log; then run: ndp doctor";

struct Finding {
  std::string text;   // "GPUs 1, 2, 3, 4, 5 need a reset."
  std::string brief;  // "5 GPUs need a reset."; the same as `text` if that names few GPUs
  int rank = 0;       // see RankOf
  Tone tone = Tone::kWarn;
};
// What is wrong or unusual, the worst first.
std::vector<Finding> Findings(const NodeReport& node);

// Lower is worse.
int RankOf(const GpuReport& gpu);
// Of a condition that is not about a GPU of the report.
int RankOf(const Condition& condition);

// All of it in one line: "8 GPUs, 7 healthy, 2 free. GPU 5 needs a reset."
std::string Summary(const NodeReport& node);

// How bad the summary is; never kOff.
Tone NodeTone(const NodeReport& node);

}  // namespace ndp::status
