// nvidia-uvm, which gives memory its addresses on the GPU. Each process has one address space.
#pragma once

#include <cstdint>

#include "memory_calls.h"

namespace standin {

// Every call succeeds: the caller has set its status to zero.
void AnswerUvm(UvmIoctl number, void* argument);
// Where this process finds an address of the GPU. Null if nothing is mapped there.
char* MemoryAt(uint64_t gpu_address);

}  // namespace standin
