// A GPU cannot be reset while any program has the driver open. So `mps-control-daemon` opens it
// only when the plugin allows that. It reads the plugin's files, which it cannot write. Any thread.
#pragma once

#include <filesystem>
#include <optional>

#include "base/clock.h"
#include "config/settings.h"
#include "os/unique_fd.h"

namespace ndp::mps {

// The plugin begins no reset or MIG change while the result is open. nullopt: one is under way.
std::optional<os::UniqueFd> TakeDriverTurn(const std::filesystem::path& plugins,
                                           const Clock& clock);
// Whether `ndp release` is in force.
bool DriverIsReleased(const config::Settings& settings, const Clock& clock);

// For the plugin: creates the file that a turn locks, so that its first reset also waits for one.
void PrepareDriverTurns(const std::filesystem::path& plugins);

}  // namespace ndp::mps
