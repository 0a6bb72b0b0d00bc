#include "selftest/checklist.h"

#include <fmt/format.h>
#include <fmt/ranges.h>
#include <unistd.h>

#include <algorithm>
#include <iterator>
#include <span>
#include <utility>

#include "args/program.h"
#include "base/one_line.h"
#include "base/table.h"
#include "base/text.h"
#include "doc/json.h"
#include "status/gpu_words.h"

namespace ndp::selftest {
namespace {

// In the order of Outcome.
constexpr std::string_view kOutcomeWords[] = {"failed", "passed", "skipped", "planned", "warning"};
constexpr std::string_view kOutcomeColours[] = {kRed, kGreen, kYellow, kYellow, kYellow};

std::vector<std::string> NotTested(std::span<const CheckResult> checks) {
  std::vector<std::string> parts = {"NVLinks", "copies between GPUs", "cooling", "compute speed"};
  const auto is_partial = [](const CheckResult& check) {
    return 2 * check.figures.At("testedMiB").AsInt().value_or(0) <
           check.figures.At("totalMiB").AsInt().value_or(0);
  };
  if (std::ranges::any_of(checks, is_partial)) parts.emplace_back("most of a device's memory");
  return parts;
}

// The reader may have gone, and a GPU must be restored in spite of that. fmt::print would throw.
void Show(std::FILE* to, const std::string& text) {
  std::fputs(text.c_str(), to);
  std::fflush(to);
}

// The name "GPU 3 MIG 1 (1g.10gb) kernel" has the GPU "3" and the subject "kernel".
struct NameParts {
  std::string gpu, subject;
};
NameParts PartsOf(const std::string& name) {
  const auto words = Split(name, ' ');
  if (words.size() < 2 || words[0] != "GPU") return {};
  return {std::string(words[1]), words.size() > 2 ? " " + std::string(words.back()) : ""};
}

bool CanBeJoined(const CheckResult& a, const CheckResult& b) {
  const NameParts first = PartsOf(a.name), second = PartsOf(b.name);
  return a.outcome == b.outcome && a.message == b.message && a.next_step == b.next_step &&
         !first.gpu.empty() && !second.gpu.empty() && first.subject == second.subject;
}

// "GPUs 0, 1 kernel (14 devices)"
std::string JoinedName(std::span<const CheckResult> checks) {
  if (checks.size() == 1) return checks.front().name;
  std::vector<std::string> gpus;
  for (const CheckResult& check : checks) {
    const std::string gpu = PartsOf(check.name).gpu;
    if (std::ranges::count(gpus, gpu) == 0) gpus.push_back(gpu);
  }
  return status::GpusText(gpus) + PartsOf(checks.front().name).subject +
         (gpus.size() < checks.size() ? fmt::format(" ({} devices)", checks.size()) : "");
}

}  // namespace

// A warning has a key of its own, so that `result` has only the values that scripts know.
doc::Value CheckToDoc(const CheckResult& check) {
  const bool warns = check.outcome == Outcome::kWarning;
  const Outcome outcome = warns ? Outcome::kPassed : check.outcome;
  doc::Value value = doc::MapOf({{"name", check.name},
                                 {"result", kOutcomeWords[std::to_underlying(outcome)]},
                                 {"warning", warns},
                                 {"message", check.message},
                                 {"nextStep", check.next_step}});
  if (!check.figures.is_null()) value.Set("figures", check.figures);
  return value;
}

CheckResult CheckFromDoc(const doc::Value& value) {
  const auto* word = std::ranges::find(kOutcomeWords, value.TextAt("result"));
  Outcome outcome = Outcome::kFailed;
  if (word != std::end(kOutcomeWords)) outcome = static_cast<Outcome>(word - kOutcomeWords);
  if (value.At("warning").AsBool() == true) outcome = Outcome::kWarning;
  return {outcome, value.TextAt("name"), value.TextAt("message"), value.TextAt("nextStep"),
          value.At("figures")};
}

void Checklist::Begin(const std::string& name) {
  if (isatty(STDERR_FILENO) == 0 || TerminalIsDumb()) return;
  EndProgress();
  Show(stderr, fmt::format("{:8} {}", "...", name));
  shows_progress_ = true;
}

void Checklist::EndProgress() {
  if (std::exchange(shows_progress_, false)) Show(stderr, "\r\x1b[K");
}

void Checklist::PrintWaiting() {
  const auto waiting = std::span(checks_).subspan(printed_);
  if (waiting.empty()) return;
  printed_ = checks_.size();
  const CheckResult& check = waiting.front();
  const auto outcome = std::to_underlying(check.outcome);
  const std::string word = fmt::format("{:8}", kOutcomeWords[outcome]);
  Show(lines(),
       fmt::format("{} {}: {}\n", colour_ ? InColour(word, kOutcomeColours[outcome]) : word,
                   OneLine(JoinedName(waiting)), OneLine(check.message)));
  if (!check.next_step.empty())
    Show(lines(), "         → " + args::ForReader(OneLine(check.next_step)) + "\n");
}

bool Checklist::Add(CheckResult check) {
  EndProgress();
  if (!checks_.empty() && !CanBeJoined(checks_.back(), check)) PrintWaiting();
  const Outcome outcome = checks_.emplace_back(std::move(check)).outcome;
  // What has passed is the progress of the test, so each device has its own line at once.
  if (outcome == Outcome::kPassed) PrintWaiting();
  return outcome != Outcome::kFailed;
}

void Checklist::AddKernel(CheckResult check) {
  ++kernels_[check.outcome];
  Add(std::move(check));
}

bool Checklist::HasSaid(const std::string& gpu, const std::string& message, Outcome outcome) const {
  return std::ranges::any_of(checks_, [&](const CheckResult& check) {
    return (check.outcome == outcome || check.outcome == Outcome::kFailed) &&
           (gpu.empty() || (check.name + " ").starts_with(gpu + " ")) &&
           check.message.contains(message);
  });
}

int Checklist::Finish() {
  EndProgress();
  PrintWaiting();
  const auto count = [this](Outcome outcome) {
    return std::ranges::count(checks_, outcome, &CheckResult::outcome);
  };
  std::string result = "passed";
  std::string summary =
      fmt::format("{} checks, {} skipped", checks_.size(), count(Outcome::kSkipped));
  const int passed = kernels_[Outcome::kPassed], skipped = kernels_[Outcome::kSkipped];
  std::string_view extent;
  int exit_status = args::kOk;
  if (count(Outcome::kFailed) > 0) {
    result = "failed";
    summary = fmt::format("{} of {} checks", count(Outcome::kFailed), checks_.size());
    exit_status = args::kFailed;
  } else if (count(Outcome::kPlanned) > 0) {
    result = "planned";
    summary = "nothing was changed, and ndp sees nothing that prevents the change";
  } else if (passed == 0) {
    result = "incomplete";
    summary = "nothing has failed, but no kernel has run";
    exit_status = kExitIncomplete;
  } else if (skipped > 0) {
    extent = " in part";
    summary = fmt::format("only {} of {} kernels {} run", passed, passed + skipped,
                          passed == 1 ? "has" : "have");
  } else if (count(Outcome::kWarning) > 0) {
    extent = " with warnings";
  }
  const auto warnings = count(Outcome::kWarning);
  if (warnings > 0) summary += fmt::format("; {} warning{}", warnings, warnings == 1 ? "" : "s");
  const std::vector<std::string> not_tested = NotTested(checks_);
  if (passed > 0) Show(lines(), fmt::format("\nNot tested: {}.", fmt::join(not_tested, ", ")));
  Show(lines(), fmt::format("\nselftest {}{}: {}\n", result, extent, summary));
  if (json_) {
    doc::Value checks = doc::Value::List();
    for (const CheckResult& check : checks_) checks.Append(CheckToDoc(check));
    const doc::Value document =
        doc::MapOf({{"result", result},
                    {"summary", summary},
                    {"kernelsPassed", passed},
                    {"kernelsSkipped", skipped},
                    {"warnings", warnings},
                    {"notTested", std::vector<doc::Value>(not_tested.begin(), not_tested.end())},
                    {"version", args::VersionText()},
                    {"checks", checks}});
    Show(stdout, doc::ToJson(document, 2) + "\n");
  }
  return exit_status;
}

}  // namespace ndp::selftest
