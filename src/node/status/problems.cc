#include "status/problems.h"

#include <algorithm>
#include <chrono>
#include <tuple>

#include "base/text.h"
#include "report/advice_text.h"
#include "report/awaited_pods.h"
#include "status/summary.h"

namespace ndp::status {
namespace {

// A step with "<GPU>" in place of its own GPU, so that it equals the same step of other GPUs.
struct GeneralStep {
  std::string text;
  std::string command;  // the first one that named the GPU
};
GeneralStep Generalize(const ConditionReport& condition) {
  GeneralStep step{.text = condition.next_step};
  const std::string_view text = condition.next_step;
  const std::vector<report::TextPart> parts = report::SplitCode(text);
  // From the end, so that earlier positions stay valid.
  for (auto part = parts.rbegin(); part != parts.rend(); ++part) {
    if (!part->code || !part->text.starts_with("ndp ")) continue;
    const std::string_view gpu = Split(part->text.substr(0, part->text.find(" --")), ' ').back();
    if (gpu.empty() || (gpu != condition.target.gpu && gpu != NumberText(condition.index)))
      continue;
    step.text.replace(static_cast<std::size_t>(gpu.data() - text.data()), gpu.size(),
                      report::kAnyGpu);
    step.command = part->text;
  }
  return step;
}

// The conditions of one GPU, of one resource or of the node.
struct Subject {
  std::string name;
  bool is_gpu = false;
  int rank = 0;
  Tone tone = Tone::kWarn;
  std::vector<Problem::Line> lines;
};

bool SaysTheSame(const ConditionReport& a, const ConditionReport& b) {
  return a.reason == b.reason && a.message == b.message && a.until == b.until;
}

void AddPods(const NodeReport& node, const ConditionReport& condition, Problem::Line& line) {
  for (const std::string& pod : report::AwaitedPods(node, condition)) {
    line.awaits_pods = true;
    if (std::ranges::count(line.pods, pod) == 0) line.pods.push_back(pod);
  }
  // A fence, and whatever clears by itself, leaves the pods alone.
  const bool hits_pods = condition.cause == Cause::kFault && condition.remedy != Remedy::kWait;
  if (!hits_pods && !condition.reason.properties().waits_for_pods) return;
  for (const std::string& uid : condition.pods) {
    const auto named = condition.pod_names.find(uid);
    const std::string& name = named == condition.pod_names.end() ? uid : named->second;
    if (std::ranges::count(line.pods, name) == 0) line.pods.push_back(name);
  }
}

Tone ToneOfCondition(const Condition& condition) {
  if (condition.reason == Reason::kFenced) return Tone::kOff;
  return condition.blocks && condition.cause == Cause::kFault ? Tone::kBad : Tone::kWarn;
}

bool Concerns(const Condition& condition, const GpuReport& gpu) {
  const Target& target = condition.target;
  if (!target.gpu.empty()) return target.gpu == gpu.uuid;
  return condition.blocks && (target.resource.empty() || gpu.offered.contains(target.resource));
}

std::vector<Subject> SubjectsOf(const NodeReport& node, const GpuReport* only) {
  std::vector<const ConditionReport*> conditions;
  for (const ConditionReport& each : node.conditions) {
    if (only == nullptr || Concerns(each, *only)) conditions.push_back(&each);
  }
  std::ranges::stable_sort(conditions, {}, [](const ConditionReport* each) {
    return std::tuple(each->index, each->reason == Reason::kFenced, !each->blocks,
                      -static_cast<int>(each->remedy));
  });
  std::vector<Subject> subjects;
  for (const ConditionReport* condition : conditions) {
    const Target& target = condition->target;
    const auto gpu = target.gpu.empty()
                         ? node.gpus.end()
                         : std::ranges::find(node.gpus, target.gpu, &GpuReport::uuid);
    const auto index = gpu == node.gpus.end() ? condition->index : gpu->index;
    const std::string name = index                     ? GpuName(node, *index, target.gpu)
                             : target.resource.empty() ? target.gpu
                                                       : target.resource;
    const int rank = gpu == node.gpus.end() ? RankOf(*condition) : RankOf(*gpu);
    // The conditions of the node have little to do with each other.
    auto at = std::ranges::find_if(subjects, [&](const Subject& each) {
      return each.name == name &&
             (!name.empty() || each.lines.front().condition->reason == condition->reason);
    });
    if (at == subjects.end()) {
      at = subjects.insert(at, {name, index.has_value(), rank, Tone::kOff, {}});
    }
    at->rank = std::min(at->rank, rank);
    at->tone = std::max(at->tone, ToneOfCondition(*condition));
    auto line = std::ranges::find_if(
        at->lines, [&](const auto& each) { return SaysTheSame(*each.condition, *condition); });
    if (line == at->lines.end())
      line = at->lines.insert(line, {.condition = condition, .devices = 0});
    ++line->devices;
    AddPods(node, *condition, *line);
  }
  std::ranges::stable_sort(subjects, {}, [](const Subject& each) {
    return std::pair(each.rank, -static_cast<int>(each.tone));
  });
  return subjects;
}

bool AreAlike(const Subject& a, const Subject& b) {
  return a.is_gpu && b.is_gpu &&
         std::ranges::equal(a.lines, b.lines, [](const auto& one, const auto& other) {
           return SaysTheSame(*one.condition, *other.condition) &&
                  one.awaits_pods == other.awaits_pods &&
                  Generalize(*one.condition).text == Generalize(*other.condition).text;
         });
}

Problem Merge(const NodeReport& node, const std::vector<const Subject*>& alike) {
  const Subject& first = *alike.front();
  std::vector<std::string> names;
  names.reserve(alike.size());
  for (const Subject* each : alike) names.push_back(each->name);
  Problem problem{first.is_gpu ? GpusText(names) : first.name, first.tone, first.lines};
  for (std::size_t i = 0; i < problem.lines.size(); ++i) {
    Problem::Line& line = problem.lines[i];
    const ConditionReport& condition = *line.condition;
    // Several faults often need the same reset. A repair makes a milder one needless, and the
    // advice for a warning can wait until after it, unless it says what keeps the repair from
    // working.
    const bool hinders = line.awaits_pods || condition.reason == Reason::kResetFailed ||
                         condition.reason == Reason::kAutoResetSkipped;
    const bool can_wait = !hinders && (!condition.blocks || condition.remedy != Remedy::kNone);
    const bool told = std::any_of(&problem.lines.front(), &line, [&](const Problem::Line& earlier) {
      const Condition& before = *earlier.condition;
      return before.next_step.starts_with(condition.next_step) ||
             (can_wait && before.blocks && !earlier.step.empty() &&
              before.remedy > std::max(condition.remedy, Remedy::kWait));
    });
    if (told || condition.next_step.empty()) {
      line.pods.clear();
      continue;
    }
    line.step = alike.size() == 1 ? condition.next_step : Generalize(condition).text;
    if (condition.reason == Reason::kHeldByPod) line.step = report::NextStepOf(node, condition);
    for (std::size_t n = 0; alike.size() > 1 && n < alike.size(); ++n) {
      const Problem::Line& its = alike[n]->lines[i];
      const std::string command = Generalize(*its.condition).command;
      if (!command.empty()) line.commands.push_back({names[n], command});
      line.devices = std::max(line.devices, its.devices);
      for (const std::string& pod : its.pods) {
        if (std::ranges::count(line.pods, pod) == 0) line.pods.push_back(pod);
      }
    }
    if (line.awaits_pods) line.step += report::DeletePodsClause(line.pods);
  }
  return problem;
}

}  // namespace

std::vector<Problem> ProblemsOf(const NodeReport& node, const GpuReport* gpu) {
  const std::vector<Subject> subjects = SubjectsOf(node, gpu);
  std::vector<std::vector<const Subject*>> groups;
  for (const Subject& subject : subjects) {
    auto group = std::ranges::find_if(
        groups, [&](const auto& each) { return AreAlike(*each.front(), subject); });
    if (group == groups.end()) group = groups.emplace(group);
    group->push_back(&subject);
  }
  std::vector<Problem> problems;
  problems.reserve(groups.size());
  for (const auto& group : groups) problems.push_back(Merge(node, group));
  return problems;
}

std::vector<MergedChange> ChangesOf(const NodeReport& node, std::string_view uuid) {
  std::vector<MergedChange> merged;
  for (const report::Change& change : node.recent_changes) {
    if (!uuid.empty() && change.gpu != uuid) continue;
    if (!change.index) {
      merged.push_back({.change = &change});
      continue;
    }
    const std::string name = GpuName(node, *change.index, change.gpu);
    auto same = std::ranges::find_if(merged, [&](const MergedChange& each) {
      if (each.gpus.empty() || each.change->text != change.text) return false;
      const auto newer = ParseWallTime(each.change->time);
      const auto older = ParseWallTime(change.time);
      return newer && older && *newer - *older < std::chrono::seconds(10) &&
             std::ranges::count(each.gpus, name) == 0;
    });
    if (same == merged.end()) same = merged.insert(same, {.change = &change});
    same->gpus.push_back(name);
    std::ranges::sort(same->gpus, {},
                      [](const auto& each) { return std::pair(each.size(), each); });
  }
  return merged;
}

}  // namespace ndp::status
