// The sub-commands of ndp-sim. main.cc reads their options.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"
#include "sim_machine/profile.h"
#include "sim_state/state.h"

namespace ndp::sim {

// One number that `ndp-sim set` changes.
struct Setting {
  const char* option;
  std::vector<std::pair<std::string, std::string>> names;  // of numbers that have one
  const char* help;
  Gpu::Number Gpu::* field;
};
const std::vector<Setting>& Settings();

// The options of all sub-commands.
struct SimOptions {
  std::string dir, gpu;
  bool json = false;
  // up, run
  ProfileOptions profile;
  bool pci_files = false;
  std::optional<std::string> replay;
  // fault
  std::optional<std::uint64_t> xid;
  std::string event;
  unsigned gi = kNoInstance, ci = kNoInstance, count = 1;
  bool print_time = false;
  // log
  std::string message;
  // gpu
  std::string state, order;
  bool remove = false, add = false;
  // function
  std::string function, latency, error, duration;
  bool hang = false, missing = false, ok = false;
  // set
  std::vector<std::optional<std::int64_t>> settings;
  // cuda
  CudaFaults cuda;
  std::string multiprocessor, instruction;
  // process
  GpuProcess process;
  // mig
  std::string mode, pending, permission;
  std::optional<std::string> layout;
  // driver
  std::string action, version;
  bool files = false;
  int status = kDriverNotLoaded;
  // kubelet, kubelet-ctl, run
  std::string like = "1.37";
  bool topology_policy = false, no_machine = false;
  std::string command;
  std::string plugin;
  bool keep = false;
};

// kInvalidArgument is exit status 2, any other error 1.
Status Up(const SimOptions& options);
Status ShowProfiles(const SimOptions& options);
Status ShowStatus(const SimOptions& options);
Status ShowCalls(const SimOptions& options);
Status ShowSessions(const SimOptions& options);
Status SendFault(const SimOptions& options);
Status LogMessage(const SimOptions& options);
Status ChangeGpu(const SimOptions& options);
Status ChangeFunction(const SimOptions& options);
Status Set(const SimOptions& options);
Status SetCudaFaults(const SimOptions& options);
Status ChangeProcess(const SimOptions& options);
Status ResetGpu(const SimOptions& options);
Status ClearFaults(const SimOptions& options);
Status ChangeMig(const SimOptions& options);
Status ChangeDriver(const SimOptions& options);
Status Boot(const SimOptions& options);
Status RunKubelet(const SimOptions& options);
Status ControlKubelet(const SimOptions& options);
Status RunDemo(const SimOptions& options);

// Returns the exit status.
int RunNvidiaSmi(const std::string& dir, const std::vector<std::string>& args);

}  // namespace ndp::sim
