// For a recording: asks what a plugin or `ndp inventory` would ask, also if no check needs it.
// Otherwise the replay would have no answer.
#pragma once

#include "selftest/selftest.h"

namespace ndp::selftest {

// It has no result. What fails or hangs is in the recording.
void Survey(const SelftestOptions& options);

}  // namespace ndp::selftest
