// `ndp observe`: the plugin's health checks and status port, beside another device plugin. It
// stores nothing, and has no part that could reach the kubelet or change a GPU.
#pragma once

#include <string>

#include "base/result.h"
#include "config/load.h"

namespace ndp::observe {

// Takes the plugin's options, and ignores those that are not about observing. Exits the process
// when it stops. Returns only if it cannot start: kInvalidArgument for an invalid setting.
Error RunObserver(const config::Inputs& inputs, const std::string& version);

}  // namespace ndp::observe
