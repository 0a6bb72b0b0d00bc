// The kernel's locks, as driver 550 takes them: one for its whole interface, one for each client
// and one for each GPU. A call holds them while it waits for the firmware, so it blocks other
// programs too. Each lock is first come, first served.
#pragma once

#include <cstdint>

#include "interface.h"
#include "state.h"

namespace standin {

class Locks {
 public:
  // For making or freeing an object, and for reading an event. No other call runs beside these.
  Locks();
  // `gpu` is that of the call's object, or kNoGpu.
  Locks(const ControlCall& call, int gpu);
  ~Locks();
  Locks(const Locks&) = delete;
  Locks& operator=(const Locks&) = delete;

 private:
  void Take(uint64_t lock, bool exclusive);

  Ticket* held_[2 + kMaxGpus] = {};
  int count_ = 0;
};

}  // namespace standin
