// A process's objects in the kernel. They form trees: a client, its devices, their subdevices and
// so on. A client's handle is also that of its root object.
#pragma once

#include "interface.h"
#include "state.h"

namespace standin {

struct Object {
  Handle parent = 0;
  Class type{};
  int gpu = kNoGpu;
};

// An empty one if there is none.
Object FindObject(Handle client, Handle object);

// Chooses the handle if the caller has not.
Status Allocate(Allocation& allocation);

// Frees its children too.
Status Free(Handle client, Handle object);

}  // namespace standin
