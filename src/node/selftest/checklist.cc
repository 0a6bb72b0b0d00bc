#include "selftest/checklist.h"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <iterator>
#include <utility>

#include "args/program.h"
#include "base/one_line.h"
#include "base/table.h"
#include "doc/json.h"

namespace ndp::selftest {
namespace {

// In the order of Outcome.
constexpr std::string_view kOutcomeWords[] = {"failed", "passed", "skipped", "planned"};
constexpr std::string_view kOutcomeColours[] = {kRed, kGreen, kYellow, kYellow};

// The reader may have gone, and a GPU must be restored in spite of that. fmt::print would throw.
void Show(std::FILE* to, const std::string& text) {
  std::fputs(text.c_str(), to);
  std::fflush(to);
}

}  // namespace

doc::Value CheckToDoc(const CheckResult& check) {
  return doc::MapOf({{"name", check.name},
                     {"result", kOutcomeWords[std::to_underlying(check.outcome)]},
                     {"message", check.message},
                     {"nextStep", check.next_step}});
}

CheckResult CheckFromDoc(const doc::Value& value) {
  const auto* word = std::ranges::find(kOutcomeWords, value.TextAt("result"));
  return {word == std::end(kOutcomeWords) ? Outcome::kFailed
                                          : static_cast<Outcome>(word - kOutcomeWords),
          value.TextAt("name"), value.TextAt("message"), value.TextAt("nextStep")};
}

void Checklist::Begin(const std::string& name) {
  if (isatty(STDERR_FILENO) == 0) return;
  EndProgress();
  Show(stderr, fmt::format("{:8} {}", "...", name));
  shows_progress_ = true;
}

void Checklist::EndProgress() {
  if (std::exchange(shows_progress_, false)) Show(stderr, "\r\x1b[K");
}

bool Checklist::Add(CheckResult check) {
  EndProgress();
  const auto outcome = std::to_underlying(check.outcome);
  const std::string word = fmt::format("{:8}", kOutcomeWords[outcome]);
  Show(lines(),
       fmt::format("{} {}: {}\n", colour_ ? InColour(word, kOutcomeColours[outcome]) : word,
                   OneLine(check.name), OneLine(check.message)));
  if (!check.next_step.empty()) Show(lines(), "         → " + OneLine(check.next_step) + "\n");
  return checks_.emplace_back(std::move(check)).outcome != Outcome::kFailed;
}

void Checklist::AddKernel(CheckResult check) {
  if (check.outcome == Outcome::kPassed) ++kernels_passed_;
  Add(std::move(check));
}

int Checklist::Finish() {
  EndProgress();
  const auto count = [this](Outcome outcome) {
    return std::ranges::count(checks_, outcome, &CheckResult::outcome);
  };
  std::string result = "passed";
  std::string summary =
      fmt::format("{} checks, {} skipped", checks_.size(), count(Outcome::kSkipped));
  int exit_status = args::kOk;
  if (count(Outcome::kFailed) > 0) {
    result = "failed";
    summary = fmt::format("{} of {} checks", count(Outcome::kFailed), checks_.size());
    exit_status = args::kFailed;
  } else if (count(Outcome::kPlanned) > 0) {
    result = "planned";
    summary = "nothing was changed, and nothing is in the way that ndp can see";
  } else if (kernels_passed_ == 0) {
    result = "incomplete";
    summary = "nothing has failed, but no kernel has run";
    exit_status = kExitIncomplete;
  }
  Show(lines(), fmt::format("\nselftest {}: {}\n", result, summary));
  if (json_) {
    doc::Value checks = doc::Value::List();
    for (const CheckResult& check : checks_) checks.Append(CheckToDoc(check));
    const doc::Value document = doc::MapOf({{"result", result},
                                            {"summary", summary},
                                            {"version", args::VersionText()},
                                            {"checks", checks}});
    Show(stdout, doc::ToJson(document, 2) + "\n");
  }
  return exit_status;
}

}  // namespace ndp::selftest
