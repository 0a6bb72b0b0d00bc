// The simulated libcuda.so.1: enough of CUDA's driver API to run a kernel, for one thread. Source:
// cuda.h.
#include <dlfcn.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstring>
#include <list>

#include "base/text.h"
#include "sim_cuda/devices.h"
#include "sim_cuda/ptx.h"

#define CUDA_API extern "C" __attribute__((visibility("default")))

namespace ndp::sim {
namespace {

enum CudaStatus : int {
  kCudaSuccess = 0,
  kInvalidValue = 1,
  kNotInitialized = 3,
  kDeviceUnavailable = 46,
  kNoDevice = 100,
  kInvalidDevice = 101,
  kInvalidContext = 201,
  kInvalidPtx = 218,
  kJitCompilerNotFound = 221,
  kNameNotFound = 500,
  kIllegalAddress = 700,
  kCudaUnknown = 999,
};

constexpr std::pair<int, const char*> kErrorNames[] = {
    {kCudaSuccess, "CUDA_SUCCESS"},
    {kInvalidValue, "CUDA_ERROR_INVALID_VALUE"},
    {kNotInitialized, "CUDA_ERROR_NOT_INITIALIZED"},
    {kDeviceUnavailable, "CUDA_ERROR_DEVICE_UNAVAILABLE"},
    {kNoDevice, "CUDA_ERROR_NO_DEVICE"},
    {kInvalidDevice, "CUDA_ERROR_INVALID_DEVICE"},
    {kInvalidContext, "CUDA_ERROR_INVALID_CONTEXT"},
    {kInvalidPtx, "CUDA_ERROR_INVALID_PTX"},
    {kJitCompilerNotFound, "CUDA_ERROR_JIT_COMPILER_NOT_FOUND"},
    {kNameNotFound, "CUDA_ERROR_NOT_FOUND"},
    {kIllegalAddress, "CUDA_ERROR_ILLEGAL_ADDRESS"},
    {kCudaUnknown, "CUDA_ERROR_UNKNOWN"}};

// Addresses of the device are not those of the host: each allocation has a range of its own.
constexpr unsigned kRangeBits = 32;
constexpr int kComputeProhibited = 2;

struct Process {
  std::unique_ptr<CudaMachine> machine;
  std::vector<CudaDevice> devices;  // empty until cuInit
  const CudaDevice* current = nullptr;
  std::list<PtxKernel> modules;
  std::vector<std::vector<std::byte>> allocations;
  int launch_status = kCudaSuccess;

  const Gpu& GpuOf(const CudaDevice& device) const { return machine->machine().gpus[device.slot]; }
  int Check(int device) const {
    if (devices.empty()) return kNotInitialized;
    return device < 0 || device >= std::ssize(devices) ? kInvalidDevice : kCudaSuccess;
  }
  std::byte* Bytes(std::uint64_t address, std::size_t size) {
    const std::uint64_t range = (address >> kRangeBits) - 1;
    const std::uint64_t offset = address & 0xFFFFFFFFU;
    if (range >= allocations.size() || offset + size > allocations[range].size()) return nullptr;
    return allocations[range].data() + offset;
  }
} process;

}  // namespace

// NOLINTBEGIN(readability-identifier-naming): CUDA's names.

CUDA_API int cuInit(unsigned flags) {
  if (flags != 0) return kInvalidValue;
  if (!process.devices.empty()) return kCudaSuccess;
  process.machine = CudaMachine::Find();
  if (process.machine == nullptr || !process.machine->machine().driver_loaded) return kNoDevice;
  if (process.machine->machine().platform != Platform::kWsl) {
    if (!process.machine->HasNode("/dev/nvidiactl", 255)) return kNoDevice;
    if (!process.machine->HasNode("/dev/nvidia-uvm", 0)) return kCudaUnknown;
    if (process.machine->HasUvmError()) return kCudaUnknown;
  }
  process.devices = process.machine->Devices();
  // As on machines whose nvidia-smi shows "Addressing Mode: Unknown Error".
  if (std::ranges::any_of(process.devices, [](const CudaDevice& device) {
        return process.GpuOf(device).cuda_fault == Gpu::kCudaDoesNotStart;
      })) {
    process.devices.clear();
    return kCudaUnknown;
  }
  return process.devices.empty() ? kNoDevice : kCudaSuccess;
}

CUDA_API int cuGetErrorName(int status, const char** name) {
  const auto* known = std::ranges::find(kErrorNames, status, &std::pair<int, const char*>::first);
  *name = known == std::end(kErrorNames) ? nullptr : known->second;
  return *name == nullptr ? kInvalidValue : kCudaSuccess;
}

CUDA_API int cuDeviceGetCount(int* count) {
  *count = static_cast<int>(process.devices.size());
  return process.Check(0);
}

CUDA_API int cuDeviceGet(int* device, int ordinal) {
  *device = ordinal;
  return process.Check(ordinal);
}

CUDA_API int cuDeviceGetUuid_v2(unsigned char* uuid, int device) {
  if (const int refused = process.Check(device)) return refused;
  std::string digits = process.devices[static_cast<unsigned>(device)].uuid;
  if (digits.starts_with("GPU-") || digits.starts_with("MIG-")) digits.erase(0, 4);
  std::erase(digits, '-');
  digits.resize(32, '0');
  for (std::size_t i = 0; i < 16; ++i) {
    uuid[i] = ParseWhole<unsigned char>(digits.substr(2 * i, 2), 16).value_or(0);
  }
  return kCudaSuccess;
}

CUDA_API int cuDevicePrimaryCtxRetain(const CudaDevice** context, int device) {
  if (const int refused = process.Check(device)) return refused;
  *context = &process.devices[static_cast<unsigned>(device)];
  return process.GpuOf(**context).compute_mode == kComputeProhibited ? kDeviceUnavailable
                                                                     : kCudaSuccess;
}

CUDA_API int cuCtxSetCurrent(const CudaDevice* context) {
  process.current = context;
  return process.Check(0);
}

CUDA_API int cuModuleLoadData(const PtxKernel** module, const char* image) {
  if (process.current == nullptr) return kInvalidContext;
  // The real library opens this one by the same name.
  if (dlopen("libnvidia-ptxjitcompiler.so.1", RTLD_NOW) == nullptr) return kJitCompilerNotFound;
  auto kernel = PtxKernel::Parse(image);
  const Gpu& gpu = process.GpuOf(*process.current);
  if (!kernel || kernel->target() > 10 * gpu.compute_major + gpu.compute_minor) return kInvalidPtx;
  *module = &process.modules.emplace_back(*std::move(kernel));
  return kCudaSuccess;
}

CUDA_API int cuModuleGetFunction(const PtxKernel** function, const PtxKernel* module,
                                 const char* name) {
  *function = module;
  return module->name() == name ? kCudaSuccess : kNameNotFound;
}

CUDA_API int cuMemAlloc_v2(std::uint64_t* address, std::size_t size) {
  if (process.current == nullptr) return kInvalidContext;
  if (size == 0 || size >> kRangeBits != 0) return kInvalidValue;
  process.allocations.emplace_back(size);
  *address = std::uint64_t{process.allocations.size()} << kRangeBits;
  return kCudaSuccess;
}

CUDA_API int cuMemcpyHtoD_v2(std::uint64_t to, const void* from, std::size_t size) {
  std::byte* bytes = process.Bytes(to, size);
  if (bytes == nullptr) return kInvalidValue;
  std::memcpy(bytes, from, size);
  return process.launch_status;
}

CUDA_API int cuMemcpyDtoH_v2(void* to, std::uint64_t from, std::size_t size) {
  const std::byte* bytes = process.Bytes(from, size);
  if (bytes == nullptr) return kInvalidValue;
  std::memcpy(to, bytes, size);
  return process.launch_status;
}

CUDA_API int cuLaunchKernel(const PtxKernel* function, unsigned blocks, unsigned blocks_y,
                            unsigned blocks_z, unsigned threads, unsigned threads_y,
                            unsigned threads_z, unsigned /*shared_bytes*/, void* /*stream*/,
                            void** parameters, void** /*extra*/) {
  if (process.current == nullptr) return kInvalidContext;
  if (blocks_y != 1 || blocks_z != 1 || threads_y != 1 || threads_z != 1 || threads > 1024) {
    return kInvalidValue;
  }
  const Gpu::Number fault = process.GpuOf(*process.current).cuda_fault;
  if (fault == Gpu::kCudaCrashes) std::raise(SIGABRT);
  std::byte* last_used = nullptr;
  const auto memory = [&](std::uint64_t address, std::size_t size) {
    return last_used = process.Bytes(address, size);
  };
  // As on a GPU, a later call reports it.
  if (!function->Run(blocks, threads, parameters, memory)) process.launch_status = kIllegalAddress;
  if (fault == Gpu::kCudaFlipsBit && last_used != nullptr) *last_used ^= std::byte{1};
  return kCudaSuccess;
}

CUDA_API int cuCtxSynchronize() {
  if (process.current == nullptr) return kInvalidContext;
  while (process.GpuOf(*process.current).cuda_fault == Gpu::kCudaHangs) sleep(1);
  return process.launch_status;
}

// NOLINTEND(readability-identifier-naming)

}  // namespace ndp::sim
