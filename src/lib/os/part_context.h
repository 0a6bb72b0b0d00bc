// What the plugin gives to each of its parts. Loop thread only.
#pragma once

#include <functional>

#include "base/clock.h"
#include "base/metrics.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"

namespace ndp::os {

struct PartContext {
  EventLoop& loop;
  const Clock& clock;
  DirectoryWatcher& directories;
  metrics::Registry& metrics;
  std::function<void()> changed;  // asks for an update
};

}  // namespace ndp::os
