// The memory of this process.
#pragma once

namespace ndp::os {

// Gives free heap back to the kernel. Call it after work that needed much memory for a short time.
void TrimHeap();

// From now on, freeing a large block unmaps it. By default, glibc raises that threshold, and keeps
// NVML's blocks in the heap of each thread that has had a driver session. One heap for all threads
// would make the kubelet's calls wait for its lock.
void ReturnLargeBlocksToKernel();

}  // namespace ndp::os
