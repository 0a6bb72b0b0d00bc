// Compiles only if src/node/selftest/cuda_abi.h agrees with NVIDIA's cuda.h.
#include <cuda.h>

#include <type_traits>

#include "selftest/cuda_abi.h"

namespace ndp::selftest::cuda {
namespace {

// What we write for a type of theirs.
template <typename T>
struct Ours {
  using Type = T;
};
template <typename T>
struct Ours<T*> {
  using Type = typename Ours<T>::Type*;
};
#define NDP_WRITTEN_AS(theirs, ours) \
  template <>                        \
  struct Ours<theirs> {              \
    using Type = ours;               \
  };                                 \
  static_assert(sizeof(theirs) == sizeof(ours) && alignof(theirs) == alignof(ours))
NDP_WRITTEN_AS(CUresult, int);
NDP_WRITTEN_AS(CUuuid, Uuid);
NDP_WRITTEN_AS(CUcontext, Handle);
NDP_WRITTEN_AS(CUmodule, Handle);
NDP_WRITTEN_AS(CUfunction, Handle);
NDP_WRITTEN_AS(CUstream, Handle);
NDP_WRITTEN_AS(CUevent, Handle);
NDP_WRITTEN_AS(CUdevice_attribute, int);
template <typename Returned, typename... Parameters>
struct Ours<Returned(Parameters...)> {
  using Type = typename Ours<Returned>::Type(typename Ours<Parameters>::Type...);
};

// The header turns a name into that of its newest version, so the name must stay as it is.
#define NDP_TEXT(name) #name
#define NDP_COMPARE(name, ...)                                                        \
  static_assert(std::is_same_v<Ours<decltype(name)>::Type, int(__VA_ARGS__)>, #name); \
  static_assert(sizeof(#name) == sizeof(NDP_TEXT(name)), #name " has a newer version");
NDP_CUDA_CALLS(NDP_COMPARE)

static_assert(CUDA_SUCCESS == 0);
static_assert(kEccUncorrectable == CUDA_ERROR_ECC_UNCORRECTABLE);
static_assert(kOutOfMemory == CUDA_ERROR_OUT_OF_MEMORY);
static_assert(kNotInitialized == CUDA_ERROR_NOT_INITIALIZED);
static_assert(kDeviceUnavailable == CUDA_ERROR_DEVICE_UNAVAILABLE);
static_assert(kNoDevice == CUDA_ERROR_NO_DEVICE);
static_assert(kJitCompilerNotFound == CUDA_ERROR_JIT_COMPILER_NOT_FOUND);
static_assert(kSystemNotReady == CUDA_ERROR_SYSTEM_NOT_READY);
static_assert(kSystemDriverMismatch == CUDA_ERROR_SYSTEM_DRIVER_MISMATCH);

static_assert(kMultiprocessorCount == CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT);
static_assert(kMemoryKilohertz == CU_DEVICE_ATTRIBUTE_MEMORY_CLOCK_RATE);
static_assert(kMemoryBusBits == CU_DEVICE_ATTRIBUTE_GLOBAL_MEMORY_BUS_WIDTH);
static_assert(kCapabilityMajor == CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR);
static_assert(kCapabilityMinor == CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MINOR);

}  // namespace
}  // namespace ndp::selftest::cuda
