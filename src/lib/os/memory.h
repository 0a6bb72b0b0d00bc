// The memory of this process.
#pragma once

namespace ndp::os {

// Gives free heap back to the kernel. Call it after work that needed much memory for a short time.
void TrimHeap();

}  // namespace ndp::os
