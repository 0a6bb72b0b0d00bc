#include "os/memory.h"

#include <malloc.h>

namespace ndp::os {

void TrimHeap() { ::malloc_trim(0); }

void ShareHeapBetweenThreads() { ::mallopt(M_ARENA_MAX, 1); }

}  // namespace ndp::os
