// What has changed on this node: faults, the driver, MIG devices,
// settings and registrations. Found by comparing each report with the one before.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "report/node_report.h"

namespace ndp::status {

// Whether the text has a word like "namespace/name". Releases up to 0.13 stored pods and claims in
// that form. It is also true for some other texts, such as a fence with the reason "fan/psu".
bool MayNameAPod(const report::Change& change);

class RecentChanges {
 public:
  static constexpr std::size_t kMaxChanges = 50;

  // For changes from before this start.
  void Add(report::Change change);
  // Call it when the status may have changed, but not before the GPUs are known.
  void Update(const report::NodeReport& status);

  // The newest first.
  const std::vector<report::Change>& list() const { return changes_; }
  bool started() const { return started_; }

 private:
  // Something that is true now. It has changed if `value` is another one.
  struct Fact {
    std::string value;
    std::string begun, ended;  // the texts of the change; empty: not worth a line
    std::string time;          // when it began; empty: now
    std::optional<unsigned> index;
    std::string gpu;
  };
  using Facts = std::map<std::string, Fact>;  // by what they are about

  static Facts FactsOf(const report::NodeReport& status);

  Facts facts_;
  std::vector<report::Change> changes_;
  bool started_ = false;
};

}  // namespace ndp::status
