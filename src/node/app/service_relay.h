// The plugin's pod on a node where `ndp service` runs. It opens no GPU and offers nothing.
#pragma once

#include "config/load.h"
#include "os/event_loop.h"

namespace ndp::app {

// Hands the settings to the service, and shows the service's status to the agent and at the listen
// address. Returns an exit status, or kStartAgain when the service has ended.
int RunServiceRelay(os::EventLoop& loop, const config::Inputs& inputs,
                    const config::Settings& settings);

}  // namespace ndp::app
