#include "firmware.h"

#include <fcntl.h>
#include <unistd.h>

#include <cstdio>
#include <ctime>

#include "commands.h"
#include "state.h"

namespace standin {
namespace {

bool ReachesFirmware(Command command) {
  switch (command) {
    case Command::kGetEccState:
    case Command::kAskSensors:
    case Command::kListRetiredPages:
    case Command::kListRemappedRows:
    case Command::kGetPcieCounters:
    case Command::kGetLinkStates:
    case Command::kGetEccTotals:
    case Command::kGetVolatileEccCounts:
      return true;
    default:
      return IsLegacy(command);
  }
}

// The kernel only logs this XID. It sends no event.
void LogTimeout(int gpu) {
  timespec now{};
  clock_gettime(CLOCK_MONOTONIC, &now);
  const int log = RealOpen("/dev/standin/kmsg", O_WRONLY | O_NONBLOCK | O_CLOEXEC);
  if (log < 0) return;
  dprintf(log, "4,%u,%ld,-;NVRM: Xid (PCI:0000:%02x:00): 119, pid=1, name=test, Timeout\n",
          ++TheMachine().log_records, now.tv_sec * 1'000'000 + now.tv_nsec / 1000, BusOf(gpu));
  RealClose(log);
}

void CountTimeout(int gpu) {
  Gpu& state = GpuAt(gpu);
  if (state.timeouts_to_log > 0) {
    --state.timeouts_to_log;
    LogTimeout(gpu);
  }
  if (++state.timeouts == state.give_up_after) {
    state.delay_ms = 0;
    state.failure = Status::kResetRequired;
  }
}

Status Call(int gpu) {
  Gpu& state = GpuAt(gpu);
  ++state.firmware_calls;
  ++state.waiting;
  while (state.hangs != 0) usleep(20'000);
  const Status status = state.failure;
  if (const uint32_t delay_ms = state.delay_ms; delay_ms > 0) {
    usleep(delay_ms * 1000);
    if (status == Status::kTimeout) CountTimeout(gpu);
  }
  --state.waiting;
  return status;
}

}  // namespace

Status FirmwareTakesCommand(int gpu, Command command) {
  if (GpuAt(gpu).failure == Status::kGpuIsLost) return Status::kGpuIsLost;
  return ReachesFirmware(command) || GpuAt(gpu).all_commands != 0 ? Call(gpu) : Status::kOk;
}

Status FirmwareTakesObject(int gpu) {
  // Guess: a GPU that fails at once still gets its objects.
  return GpuAt(gpu).hangs != 0 || GpuAt(gpu).delay_ms > 0 ? Call(gpu) : Status::kOk;
}

}  // namespace standin
