// The error messages that `kubectl ndp why` recognizes. Pure, any thread.
#pragma once

#include <optional>
#include <string_view>
#include <utility>
#include <vector>

#include "kubectl/why/why.h"

namespace ndp::kubectl {

// Who has written a message. A container can write anything, so its words never count as those of
// the runtime or the kubelet.
enum class ErrorSource { kAdmission, kClaim, kRuntime, kProgram };

// The answer of the first matching row of the table; nullopt if there is none. Its details have the
// likely cause and the section of docs/troubleshooting.md. Its next step can be empty.
std::optional<Answer> ExplainKnownError(const PodFacts& facts, ErrorSource source,
                                        std::string_view message);

// The source and the pattern of each row, for tests that must reach all rows.
std::vector<std::pair<ErrorSource, std::string_view>> KnownErrorPatterns();

}  // namespace ndp::kubectl
