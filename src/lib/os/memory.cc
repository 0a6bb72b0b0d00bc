#include "os/memory.h"

#include <malloc.h>

namespace ndp::os {

void TrimHeap() { ::malloc_trim(0); }

void ReturnLargeBlocksToKernel() { ::mallopt(M_MMAP_THRESHOLD, 128 * 1024); }

}  // namespace ndp::os
