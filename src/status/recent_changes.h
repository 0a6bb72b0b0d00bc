// What has changed on this node since the program started: faults, the driver, MIG devices,
// settings and registrations. Found by comparing each status document with the one before.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "doc/value.h"

namespace ndp::status {

class RecentChanges {
 public:
  static constexpr std::size_t kMaxChanges = 50;

  // Call it when the status may have changed, but not before the GPUs are known.
  void Update(const doc::Value& status);

  // For the status document, the newest first: [{"time": …, "index": 5, "text": "XID 79: …"}].
  // A change of a GPU has its `index`, and its UUID in `gpu`.
  doc::Value List() const;
  bool empty() const { return changes_.empty(); }

 private:
  // Something that is true now. It has changed if `value` is another one.
  struct Fact {
    std::string value;
    std::string begun, ended;  // the texts of the change; empty: not worth a line
    std::string time;          // when it began; empty: now
    std::string index, gpu;
  };
  using Facts = std::map<std::string, Fact>;  // by what they are about
  struct Change {
    std::string time, index, gpu, text;
  };

  static Facts FactsOf(const doc::Value& status);
  void Add(Change change);

  Facts facts_;
  std::vector<Change> changes_;  // the newest last
};

}  // namespace ndp::status
