// Reads the history of the observer that runs in this container.
#pragma once

#include "base/result.h"
#include "report/observer_history.h"

namespace ndp::observe {

// Finds the status port through the same environment variables and file as the observer. Blocks,
// and starts no thread. Fails if no observer answers there.
Result<report::ObserverHistory> ReadLocalHistory();

}  // namespace ndp::observe
