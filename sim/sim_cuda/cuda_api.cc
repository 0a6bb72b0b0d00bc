// The simulated libcuda.so.1: enough of CUDA's driver API for `ndp selftest`, for one thread.
// Work is done when it is queued, and events show the time that a GPU would have needed. Source:
// cuda.h.
#include <dlfcn.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <list>
#include <variant>

#include "base/text.h"
#include "sim_cuda/device_memory.h"
#include "sim_cuda/device_model.h"
#include "sim_cuda/devices.h"
#include "sim_cuda/ptx.h"
#include "sim_cuda/stand_ins.h"
#include "sim_cuda/trace.h"

#define CUDA_API extern "C" __attribute__((visibility("default")))

namespace ndp::sim {
namespace {

enum CudaStatus : int {
  kCudaSuccess = 0,
  kInvalidValue = 1,
  kOutOfMemory = 2,
  kNotInitialized = 3,
  kDeviceUnavailable = 46,
  kNoDevice = 100,
  kInvalidDevice = 101,
  kInvalidContext = 201,
  kEccUncorrectable = 214,
  kInvalidPtx = 218,
  kJitCompilerNotFound = 221,
  kNameNotFound = 500,
  kIllegalAddress = 700,
  kCudaUnknown = 999,
};

constexpr std::pair<int, const char*> kErrorNames[] = {
    {kCudaSuccess, "CUDA_SUCCESS"},
    {kInvalidValue, "CUDA_ERROR_INVALID_VALUE"},
    {kOutOfMemory, "CUDA_ERROR_OUT_OF_MEMORY"},
    {kNotInitialized, "CUDA_ERROR_NOT_INITIALIZED"},
    {kDeviceUnavailable, "CUDA_ERROR_DEVICE_UNAVAILABLE"},
    {kNoDevice, "CUDA_ERROR_NO_DEVICE"},
    {kInvalidDevice, "CUDA_ERROR_INVALID_DEVICE"},
    {kInvalidContext, "CUDA_ERROR_INVALID_CONTEXT"},
    {kEccUncorrectable, "CUDA_ERROR_ECC_UNCORRECTABLE"},
    {kInvalidPtx, "CUDA_ERROR_INVALID_PTX"},
    {kJitCompilerNotFound, "CUDA_ERROR_JIT_COMPILER_NOT_FOUND"},
    {kNameNotFound, "CUDA_ERROR_NOT_FOUND"},
    {kIllegalAddress, "CUDA_ERROR_ILLEGAL_ADDRESS"},
    {kCudaUnknown, "CUDA_ERROR_UNKNOWN"}};

constexpr int kComputeProhibited = 2;

using Module = std::variant<PtxKernel, StandIn>;

struct Process {
  std::unique_ptr<CudaMachine> machine;
  std::vector<CudaDevice> devices;  // empty until cuInit
  const CudaDevice* current = nullptr;
  std::list<Module> modules;
  DeviceMemory memory;
  int launch_status = kCudaSuccess;
  bool has_been_wrong = false;
  double seconds = 0;        // that the GPU has worked
  std::list<double> events;  // those seconds when each was recorded

  const Gpu& GpuOf(const CudaDevice& device) const { return machine->machine().gpus[device.slot]; }
  int Check(int device) const {
    if (devices.empty()) return kNotInitialized;
    return device < 0 || device >= std::ssize(devices) ? kInvalidDevice : kCudaSuccess;
  }
  // These three need a current context.
  DeviceModel Model() const {
    DeviceModel model = ModelOfDevice(machine->machine(), *current);
    if (model.faults.once && has_been_wrong) model.faults = {};
    return model;
  }
  void Trace(std::string_view what, double figure) const {
    CudaTrace(machine->root()).Note(current->uuid, what, figure);
  }
  void NoteCopy(std::size_t size) {
    const DeviceModel model = Model();
    seconds +=
        static_cast<double>(size) / model.link_bytes_per_second * 100 / model.faults.copy_speed;
    Trace("copy", static_cast<double>(size));
  }
} process;

void RunInterpreted(const PtxKernel& kernel, const StandIn::Launch& launch) {
  const Gpu::Number fault = process.GpuOf(*process.current).cuda_fault;
  if (fault == Gpu::kCudaCrashes) std::raise(SIGABRT);
  std::byte* last_used = nullptr;
  const auto memory = [&](std::uint64_t address, std::size_t size) {
    return last_used = process.memory.Bytes(address, size);
  };
  if (!kernel.Run(launch.blocks, launch.threads, launch.parameters, memory)) {
    process.launch_status = kIllegalAddress;
  }
  if (fault == Gpu::kCudaFlipsBit && last_used != nullptr) *last_used ^= std::byte{1};
}

void RunStandIn(const StandIn& kernel, const StandIn::Launch& launch) {
  const DeviceModel model = process.Model();
  const auto outcome = kernel.Run(launch, model, process.memory);
  if (!outcome) {
    process.launch_status = kIllegalAddress;
    return;
  }
  process.seconds += outcome->seconds;
  process.has_been_wrong |= outcome->was_wrong;
  process.Trace(kernel.tests_memory() ? "memory" : "arithmetic", outcome->seconds);
  if (!kernel.tests_memory()) return;
  if (model.faults.ecc_error) process.launch_status = kEccUncorrectable;
  while (process.Model().faults.hangs) usleep(50'000);
}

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
  std::vector<CudaDevice> devices = process.machine->Devices();
  for (const CudaDevice& device : devices) {
    // As on machines whose nvidia-smi shows "Addressing Mode: Unknown Error".
    if (process.GpuOf(device).cuda_fault == Gpu::kCudaDoesNotStart) return kCudaUnknown;
    if (process.GpuOf(device).cuda_faults.not_initialized) return kNotInitialized;
  }
  process.devices = std::move(devices);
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

CUDA_API int cuDeviceGetAttribute(int* value, int attribute, int device) {
  if (const int refused = process.Check(device)) return refused;
  const CudaDevice& found = process.devices[static_cast<unsigned>(device)];
  const DeviceModel model = ModelOfDevice(process.machine->machine(), found);
  const Gpu& gpu = process.GpuOf(found);
  for (const auto& [known, figure] :
       {std::pair(16, model.multiprocessors), std::pair(36, model.memory_kilohertz),
        std::pair(37, model.memory_bus_bits), std::pair(75, gpu.compute_major),
        std::pair(76, gpu.compute_minor)}) {
    if (known != attribute) continue;
    *value = static_cast<int>(figure);
    return kCudaSuccess;
  }
  return kInvalidValue;
}

CUDA_API int cuModuleLoadData(const Module** module, const char* image) {
  if (process.current == nullptr) return kInvalidContext;
  // The real library opens this one by the same name.
  if (dlopen("libnvidia-ptxjitcompiler.so.1", RTLD_NOW) == nullptr) return kJitCompilerNotFound;
  CudaTrace(process.machine->root()).SavePtx(image);
  const Gpu& gpu = process.GpuOf(*process.current);
  const unsigned capability = 10 * gpu.compute_major + gpu.compute_minor;
  if (auto stand_in = StandIn::For(image)) {
    const CudaFaults faults = process.Model().faults;
    if (faults.does_not_compile && stand_in->IsMeantBy(faults)) return kInvalidPtx;
    if (stand_in->target() > capability) return kInvalidPtx;
    *module = &process.modules.emplace_back(*std::move(stand_in));
    return kCudaSuccess;
  }
  auto kernel = PtxKernel::Parse(image);
  if (!kernel || kernel->target() > capability) return kInvalidPtx;
  *module = &process.modules.emplace_back(*std::move(kernel));
  return kCudaSuccess;
}

CUDA_API int cuModuleGetFunction(const Module** function, const Module* module, const char* name) {
  *function = module;
  const auto* interpreted = std::get_if<PtxKernel>(module);
  return (interpreted == nullptr ? "run" : interpreted->name()) == name ? kCudaSuccess
                                                                        : kNameNotFound;
}

CUDA_API int cuModuleUnload(const Module* module) {
  const auto is_it = [&](const Module& each) { return &each == module; };
  return process.modules.remove_if(is_it) > 0 ? kCudaSuccess : kInvalidValue;
}

CUDA_API int cuMemGetInfo_v2(std::size_t* free, std::size_t* total) {
  if (process.current == nullptr) return kInvalidContext;
  const DeviceModel model = process.Model();
  *total = model.total_bytes;
  *free = model.free_bytes - std::min(model.free_bytes, process.memory.allocated_bytes());
  return process.launch_status;
}

CUDA_API int cuMemAlloc_v2(std::uint64_t* address, std::size_t size) {
  if (process.current == nullptr) return kInvalidContext;
  if (process.launch_status != kCudaSuccess) return process.launch_status;
  const DeviceModel model = process.Model();
  const std::uint64_t sum = process.memory.allocated_bytes() + size;
  const std::int64_t limit = model.faults.allocatable_mib;
  if (sum > model.free_bytes || (limit >= 0 && sum > static_cast<std::uint64_t>(limit) << 20U)) {
    return kOutOfMemory;
  }
  const auto allocated = process.memory.Allocate(size);
  if (!allocated) return kInvalidValue;
  *address = *allocated;
  process.Trace("allocated", static_cast<double>(sum));
  return kCudaSuccess;
}

CUDA_API int cuMemFree_v2(std::uint64_t address) {
  return process.memory.Free(address) ? kCudaSuccess : kInvalidValue;
}

CUDA_API int cuMemAllocHost_v2(void** memory, std::size_t size) {
  *memory = std::calloc(size, 1);
  return *memory == nullptr ? kOutOfMemory : kCudaSuccess;
}

CUDA_API int cuMemFreeHost(void* memory) {
  std::free(memory);
  return kCudaSuccess;
}

CUDA_API int cuMemcpyHtoD_v2(std::uint64_t to, const void* from, std::size_t size) {
  std::byte* bytes = process.memory.Bytes(to, size);
  if (bytes == nullptr) return kInvalidValue;
  std::memcpy(bytes, from, size);
  return process.launch_status;
}

CUDA_API int cuMemcpyDtoH_v2(void* to, std::uint64_t from, std::size_t size) {
  const std::byte* bytes = process.memory.Bytes(from, size);
  if (bytes == nullptr) return kInvalidValue;
  std::memcpy(to, bytes, size);
  return process.launch_status;
}

CUDA_API int cuMemcpyHtoDAsync_v2(std::uint64_t to, const void* from, std::size_t size,
                                  void* /*stream*/) {
  if (const int failed = cuMemcpyHtoD_v2(to, from, size)) return failed;
  process.NoteCopy(size);
  if (process.Model().faults.bad_copy) {
    *process.memory.Bytes(to + size - 1, 1) ^= std::byte{1};
    process.has_been_wrong = true;
  }
  return kCudaSuccess;
}

CUDA_API int cuMemcpyDtoHAsync_v2(void* to, std::uint64_t from, std::size_t size,
                                  void* /*stream*/) {
  if (const int failed = cuMemcpyDtoH_v2(to, from, size)) return failed;
  process.NoteCopy(size);
  return kCudaSuccess;
}

CUDA_API int cuEventCreate(double** event, unsigned /*flags*/) {
  if (process.current == nullptr) return kInvalidContext;
  *event = &process.events.emplace_back();
  return kCudaSuccess;
}

CUDA_API int cuEventRecord(double* event, void* /*stream*/) {
  *event = process.seconds;
  return kCudaSuccess;
}

CUDA_API int cuEventElapsedTime(float* milliseconds, const double* start, const double* end) {
  *milliseconds = static_cast<float>((*end - *start) * 1000);
  return process.launch_status;
}

// As on a GPU, a later call reports an error of the kernel.
CUDA_API int cuLaunchKernel(const Module* function, unsigned blocks, unsigned blocks_y,
                            unsigned blocks_z, unsigned threads, unsigned threads_y,
                            unsigned threads_z, unsigned /*shared_bytes*/, void* /*stream*/,
                            void** parameters, void** /*extra*/) {
  if (process.current == nullptr) return kInvalidContext;
  if (blocks_y != 1 || blocks_z != 1 || threads_y != 1 || threads_z != 1 || threads > 1024) {
    return kInvalidValue;
  }
  const StandIn::Launch launch{blocks, threads, parameters};
  if (const auto* interpreted = std::get_if<PtxKernel>(function)) {
    RunInterpreted(*interpreted, launch);
  } else {
    RunStandIn(std::get<StandIn>(*function), launch);
  }
  return kCudaSuccess;
}

CUDA_API int cuCtxSynchronize() {
  if (process.current == nullptr) return kInvalidContext;
  while (process.GpuOf(*process.current).cuda_fault == Gpu::kCudaHangs) sleep(1);
  return process.launch_status;
}

// NOLINTEND(readability-identifier-naming)

}  // namespace ndp::sim
