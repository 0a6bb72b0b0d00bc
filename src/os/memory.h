// The memory of this process.
#pragma once

#include <cstddef>

namespace ndp::os {

// Gives memory that only the start needed back to the kernel: free heap, and the pages of code and
// constants. Pages that are still needed come back from the page cache. Takes less than a
// millisecond. Returns the size of the code and the constants. Under a debugger the code stays,
// because its breakpoints would be lost.
std::size_t GiveBackStartMemory();

}  // namespace ndp::os
