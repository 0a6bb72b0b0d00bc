// The results of the checks: prints each one as it comes, and gives the verdict.
#pragma once

#include <cstdio>
#include <string>
#include <vector>

#include "doc/value.h"

namespace ndp::selftest {

enum class Outcome { kFailed, kPassed, kSkipped, kPlanned };

struct CheckResult {
  Outcome outcome = Outcome::kFailed;
  std::string name;  // "GPU 3 kernel"
  std::string message;
  std::string next_step = {};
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
  // Prints the verdict, and returns the exit status.
  int Finish();

 private:
  void EndProgress();
  std::FILE* lines() const { return json_ ? stderr : stdout; }

  bool json_;
  bool colour_;
  bool shows_progress_ = false;
  std::vector<CheckResult> checks_;
  int kernels_passed_ = 0;
};

}  // namespace ndp::selftest
