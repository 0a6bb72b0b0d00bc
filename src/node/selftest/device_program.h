// Starts the program of kernel.h for one device, and adds its results to the checklist as they
// come.
#pragma once

#include <functional>
#include <string>

#include "base/result.h"
#include "selftest/active_plan.h"
#include "selftest/selftest.h"

namespace ndp::selftest {

// How the program gets its device. container.h has the ways.
struct ProgramSetup {
  std::string program;              // its path after `prepare`
  std::string uuid;                 // empty: the first device
  bool alone = false;               // CUDA must see no other device
  std::string place;                // "in a container"
  std::function<Status()> prepare;  // runs in the child
  std::string timeout_step;         // the advice if a CUDA call does not return
};

// `device` is its name, such as "GPU 3". Returns when the program has ended.
void RunDeviceProgram(const SelftestOptions& options, const std::string& device,
                      const ProgramSetup& setup, const ActivePlan& plan, Checklist& list);

}  // namespace ndp::selftest
