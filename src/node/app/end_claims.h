// `ndp end-claims`. The kubelet ends a pod with a claim only through a DRA driver. This is one for
// the times in which the GPU Operator keeps the plugin from running. It answers only Unprepare, and
// never opens the driver.
#pragma once

#include <string>

#include "base/result.h"
#include "config/settings.h"

namespace ndp::app {

// Ends the process: with 0 when the file `until` exists, and with 1 at a signal before that. If
// `until` is empty, it runs until a signal. Returns only if it cannot start.
Error EndClaims(const config::Settings& settings, const std::string& until);

}  // namespace ndp::app
