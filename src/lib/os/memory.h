// The memory of this process.
#pragma once

namespace ndp::os {

// Gives free heap back to the kernel. Call it after work that needed much memory for a short time.
void TrimHeap();

// Makes all threads allocate from one heap. Otherwise each driver session, which runs on new
// threads, leaves NVML's freed memory in another heap. Call it before any thread starts.
void ShareHeapBetweenThreads();

}  // namespace ndp::os
