// The content of .ndp-degraded: which GPUs are degraded, and which records of the kernel log are
// dealt with. Pure, any thread.
#pragma once

#include <map>
#include <string>

#include "doc/value.h"
#include "health/degradation.h"
#include "health/kernel_log.h"

namespace ndp::health {

struct SavedDegraded {
  std::map<std::string, DegradedRecord> gpus;  // by UUID
  LogPositions kernel_log;
  bool operator==(const SavedDegraded&) const = default;
};

SavedDegraded DegradedFromDoc(const doc::Value& document);
doc::Value DegradedToDoc(const SavedDegraded& state, const std::string& boot_id);

}  // namespace ndp::health
