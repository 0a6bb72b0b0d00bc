// The calls of libcuda that the selftest needs. tests/driver/cuda_abi_check.cc compares this with
// NVIDIA's header.
#pragma once

#include <cstddef>

namespace ndp::selftest::cuda {

using Device = int;
using Handle = void*;  // of a context, module, function, stream or event
using Address = unsigned long long;
struct Uuid {
  unsigned char bytes[16];
};

inline constexpr int kOutOfMemory = 2;
inline constexpr int kNotInitialized = 3;
inline constexpr int kDeviceUnavailable = 46;
inline constexpr int kNoDevice = 100;
inline constexpr int kJitCompilerNotFound = 221;
inline constexpr int kSystemNotReady = 802;
inline constexpr int kSystemDriverMismatch = 803;
inline constexpr int kEccUncorrectable = 214;
inline constexpr int kUnknownError = 999;

// Attributes of a device.
inline constexpr int kMultiprocessorCount = 16;
inline constexpr int kMemoryKilohertz = 36;
inline constexpr int kMemoryBusBits = 37;
inline constexpr int kCapabilityMajor = 75;
inline constexpr int kCapabilityMinor = 76;

// The symbol and its parameters. Each returns a status, which is 0 for success.
#define NDP_CUDA_CALLS(CALL)                                                               \
  CALL(cuInit, unsigned)                                                                   \
  CALL(cuGetErrorName, int, const char**)                                                  \
  CALL(cuDeviceGetCount, int*)                                                             \
  CALL(cuDeviceGet, Device*, int)                                                          \
  CALL(cuDeviceGetUuid_v2, Uuid*, Device)                                                  \
  CALL(cuDeviceGetAttribute, int*, int, Device)                                            \
  CALL(cuDevicePrimaryCtxRetain, Handle*, Device)                                          \
  CALL(cuCtxSetCurrent, Handle)                                                            \
  CALL(cuCtxSynchronize)                                                                   \
  CALL(cuModuleLoadData, Handle*, const void*)                                             \
  CALL(cuModuleGetFunction, Handle*, Handle, const char*)                                  \
  CALL(cuModuleUnload, Handle)                                                             \
  CALL(cuMemGetInfo_v2, std::size_t*, std::size_t*)                                        \
  CALL(cuMemAlloc_v2, Address*, std::size_t)                                               \
  CALL(cuMemFree_v2, Address)                                                              \
  CALL(cuMemAllocHost_v2, void**, std::size_t)                                             \
  CALL(cuMemFreeHost, void*)                                                               \
  CALL(cuMemcpyHtoD_v2, Address, const void*, std::size_t)                                 \
  CALL(cuMemcpyDtoH_v2, void*, Address, std::size_t)                                       \
  CALL(cuMemcpyHtoDAsync_v2, Address, const void*, std::size_t, Handle)                    \
  CALL(cuMemcpyDtoHAsync_v2, void*, Address, std::size_t, Handle)                          \
  CALL(cuEventCreate, Handle*, unsigned)                                                   \
  CALL(cuEventRecord, Handle, Handle)                                                      \
  CALL(cuEventElapsedTime, float*, Handle, Handle)                                         \
  CALL(cuLaunchKernel, Handle, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, \
       unsigned, Handle, void**, void**)

}  // namespace ndp::selftest::cuda
