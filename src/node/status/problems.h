// The conditions and changes of a report, arranged for people: the worst first, and nothing twice.
// Pure, any thread.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "status/gpu_words.h"

namespace ndp::status {

// What is wrong with one GPU or resource, or with several GPUs in the same way.
struct Problem {
  struct Command {
    std::string gpu, text;
  };
  struct Line {
    const ConditionReport* condition = nullptr;
    int devices = 1;  // of one subject that have this condition
    // Empty if an earlier line has said it. For several GPUs, its commands have "<GPU>".
    std::string step;
    std::vector<Command> commands;  // then the first of these commands, for each GPU
    std::vector<std::string> pods;  // that the step is about
    bool awaits_pods = false;       // the step then ends with the command that deletes them
  };
  std::string subject;  // "GPU 3", "GPUs 0, 1", "nvidia.com/gpu"; empty for the node
  Tone tone = Tone::kWarn;
  std::vector<Line> lines;  // the worst first, a fence last
};

// They point into `node`. With `gpu`, only what concerns that GPU.
std::vector<Problem> ProblemsOf(const NodeReport& node, const GpuReport* gpu = nullptr);

struct MergedChange {
  const report::Change* change = nullptr;
  std::vector<std::string> gpus;  // to which it happened at about the same time
};
// The newest first. `uuid`: only those of this GPU, or empty for all.
std::vector<MergedChange> ChangesOf(const NodeReport& node, std::string_view uuid);

}  // namespace ndp::status
