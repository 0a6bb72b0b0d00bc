#include "report/answer_rules.h"

namespace ndp::report {

bool SpoilsAnswers(const Condition& condition) {
  switch (condition.reason.id()) {
    case Reason::kRuntimeNotSetUp:
    case Reason::kHookMissing:
    case Reason::kHostPathMissing:
      return true;
    case Reason::kNoDriverMounts:
    case Reason::kNoCdiEntry:
    case Reason::kCdiFileNotWritten:
    case Reason::kDeviceNodeMissing:
    case Reason::kUvmNodeMissing:
      return condition.blocks;
    case Reason::kMemoryLimitNotEnforced:  // only if it withholds a whole resource
      return condition.blocks && condition.target.gpu.empty();
    default:
      return false;
  }
}

}  // namespace ndp::report
