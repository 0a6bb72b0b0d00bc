#include "os/memory.h"

#include <malloc.h>

namespace ndp::os {

void TrimHeap() { ::malloc_trim(0); }

}  // namespace ndp::os
