// The results of the checks: prints them as they come, and gives the verdict.
#pragma once

#include <cstdio>
#include <map>
#include <string>
#include <vector>

#include "doc/value.h"

namespace ndp::selftest {

// kWarning: it has passed, but something is wrong.
enum class Outcome { kFailed, kPassed, kSkipped, kPlanned, kWarning };

struct CheckResult {
  Outcome outcome = Outcome::kFailed;
  std::string name;  // "GPU 3 kernel"
  std::string message;
  std::string next_step = {};
  doc::Value figures = {};  // what an active check has measured, for JSON; otherwise null
};

doc::Value CheckToDoc(const CheckResult& check);
CheckResult CheckFromDoc(const doc::Value& value);

// Nothing has failed, but no kernel has run.
inline constexpr int kExitIncomplete = 3;

class Checklist {
 public:
  // With `json`, the lines go to standard error, and Finish prints the document.
  Checklist(bool json, bool colour) : json_(json), colour_(colour && !json) {}

  // Shows on a terminal what is being done, until the next result comes.
  void Begin(const std::string& name);
  // Returns whether it has not failed.
  bool Add(CheckResult check);
  void AddKernel(CheckResult check);
  // Whether a check of this outcome or a failed one has said this. With `gpu` ("GPU 3"), only its
  // own checks count.
  bool HasSaid(const std::string& gpu, const std::string& message, Outcome outcome) const;
  // Prints the verdict, and returns the exit status.
  int Finish();

 private:
  void EndProgress();
  // Prints the checks that are not printed yet, which all say the same, as one line.
  void PrintWaiting();
  std::FILE* lines() const { return json_ ? stderr : stdout; }

  bool json_;
  bool colour_;
  bool shows_progress_ = false;
  std::vector<CheckResult> checks_;
  std::size_t printed_ = 0;
  std::map<Outcome, int> kernels_;
};

}  // namespace ndp::selftest
