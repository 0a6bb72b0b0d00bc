#include "selftest/cuda_session.h"

#include <dlfcn.h>
#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/clock.h"
#include "base/fabric_steps.h"
#include "base/text.h"
#include "selftest/child.h"
#include "selftest/kernel.h"

namespace ndp::selftest::cuda {
namespace {

std::string StepAfter(int status) {
  switch (status) {
    case kNotInitialized:
      return "with drivers 570 to 580, nvidia_uvm does not start on some Linux kernels: add "
             "`options nvidia_uvm uvm_disable_hmm=1` to a file in /etc/modprobe.d, and reboot the "
             "node; otherwise look for NVRM messages in the kernel log (dmesg)";
    case kNoDevice:
      return "CUDA finds no GPU: check the kernel module and /dev/nvidia* with `ndp doctor`";
    case kJitCompilerNotFound:
      return "libnvidia-ptxjitcompiler.so.1 is missing: install it with the version of the driver";
    case kSystemNotReady:
      return fmt::format(
          "if the node has NVSwitches, start nvidia-fabricmanager{}; if the GPU is confidential, "
          "check `nvidia-smi conf-compute -grs`",
          kFabricStepOfGuest);
    case kSystemDriverMismatch:
      return "libcuda and the kernel module have different versions: reboot the node";
    case kOutOfMemory:
    case kDeviceUnavailable:
      return "use nvidia-smi to see which processes use the GPU, and check its compute mode";
    case kEccUncorrectable:
      return "keep pods off this GPU with a fence, reset it, and run the selftest again; if the "
             "error recurs, run NVIDIA's field diagnostic";
    case kUnknownError:
      return kReloadUvmStep;
    default:
      return "run `ndp doctor`, and look for NVRM messages in the kernel log (dmesg)";
  }
}

std::unexpected<Failure> Failed(std::string message, std::string next_step) {
  return std::unexpected(Failure{std::move(message), std::move(next_step)});
}

}  // namespace

Reply<> Session::Open(const std::string& uuid, bool alone) {
  BeginStep("the loading of libcuda");
  library_ = dlopen("libcuda.so.1", RTLD_NOW);
  if (library_ == nullptr) {
    // NOLINTNEXTLINE(concurrency-mt-unsafe): there is one thread.
    return Failed(
        fmt::format("a container cannot load CUDA: {}", dlerror()),
        "install libcuda with the version of the driver, and the libraries that it needs");
  }
  NDP_TRY(Call(cuInit, 0U));
  NDP_TRY(FindDevice(uuid, alone));
  Handle context = nullptr;
  NDP_TRY(Call(cuDevicePrimaryCtxRetain, &context, device_));
  return Call(cuCtxSetCurrent, context);
}

Reply<void*> Session::Prepare(const char* call) {
  void* function = dlsym(library_, call);
  if (function == nullptr) {
    const bool is_empty = dlsym(library_, cuInit.name) == nullptr;
    return Failed(
        fmt::format("libcuda.so.1 has no {}", call),
        is_empty ? "this is not the driver's libcuda: install that; a replay cannot run a kernel"
                 : "install driver 470 or later");
  }
  if (!is_timing_) BeginStep(call);
  return function;
}

Reply<> Session::Check(const char* call, int status) {
  if (status == 0) return {};
  const char* name = nullptr;
  if (void* describe = dlsym(library_, cuGetErrorName.name)) {
    reinterpret_cast<int (*)(int, const char**)>(describe)(status, &name);
  }
  return Failed(fmt::format("{}: {} ({})", call, name != nullptr ? name : "error", status),
                StepAfter(status));
}

// By its UUID, so that no kernel ever runs on a GPU of somebody else.
Reply<> Session::FindDevice(const std::string& uuid, bool alone) {
  int count = 0;
  NDP_TRY(Call(cuDeviceGetCount, &count));
  if (alone && count > 1) {
    return Failed(fmt::format("CUDA sees {} devices, but the allocation has one", count),
                  "containers may not be isolated; please report that, with this output");
  }
  const bool has_prefix = uuid.starts_with("GPU-") || uuid.starts_with("MIG-");
  std::string digits = uuid.substr(has_prefix ? 4 : 0);
  std::erase(digits, '-');
  for (int ordinal = 0; ordinal < count; ++ordinal) {
    Uuid found{};
    NDP_TRY(Call(cuDeviceGet, &device_, ordinal));
    NDP_TRY(Call(cuDeviceGetUuid_v2, &found, device_));
    std::string text;
    for (const unsigned char byte : found.bytes) text += fmt::format("{:02x}", byte);
    if (uuid.empty() || EqualsIgnoreCase(text, digits)) return {};
  }
  return Failed(fmt::format("{} is not among the {} devices of CUDA", uuid, count),
                "check that each /dev/nvidia* has the minor number of its name");
}

Reply<int> Session::Attribute(int attribute) {
  int value = 0;
  NDP_TRY(Call(cuDeviceGetAttribute, &value, attribute, device_));
  return value;
}

Reply<double> Session::Time(std::string_view what, const std::function<Reply<>()>& queue) {
  for (Handle* event : {&start_event_, &end_event_}) {
    if (*event == nullptr) NDP_TRY(Call(cuEventCreate, event, 0U));
  }
  BeginStep(what);
  // A message to the parent takes a part of the time of a copy.
  is_timing_ = true;
  Reply<> done = Call(cuEventRecord, start_event_, nullptr);
  if (done) done = queue();
  if (done) done = Call(cuEventRecord, end_event_, nullptr);
  if (done) done = Call(cuCtxSynchronize);
  is_timing_ = false;
  if (!done) return std::unexpected(done.error());
  float milliseconds = 0;
  NDP_TRY(Call(cuEventElapsedTime, &milliseconds, start_event_, end_event_));
  constexpr double kResolution = 0.5e-6;  // of events
  return std::max(static_cast<double>(milliseconds) / 1000, kResolution);
}

Resources::~Resources() {
  for (const Address each : allocations_) (void)session_.Call(cuMemFree_v2, each);
  for (void* each : pinned_) (void)session_.Call(cuMemFreeHost, each);
  for (Handle each : modules_) (void)session_.Call(cuModuleUnload, each);
}

// Drivers decline with many different statuses. A fault of the GPU also ends its context.
Reply<> Resources::MayBeRefused(Reply<> reply, std::string_view what) {
  if (reply || !session_.Call(cuCtxSynchronize)) return reply;
  return std::unexpected(
      Failure{.message = fmt::format("CUDA cannot {}: {}", what, reply.error().message),
              .is_refusal = true});
}

Reply<Address> Resources::Allocate(std::size_t bytes) {
  Address address = 0;
  NDP_TRY(MayBeRefused(session_.Call(cuMemAlloc_v2, &address, bytes), "allocate GPU memory"));
  return allocations_.emplace_back(address);
}

Reply<void*> Resources::AllocatePinned(std::size_t bytes) {
  void* memory = nullptr;
  NDP_TRY(MayBeRefused(session_.Call(cuMemAllocHost_v2, &memory, bytes), "pin host memory"));
  return pinned_.emplace_back(memory);
}

Reply<Handle> Resources::Compile(const char* ptx) {
  Handle module = nullptr;
  NDP_TRY(MayBeRefused(session_.Call(cuModuleLoadData, &module, ptx), "compile the kernel"));
  modules_.push_back(module);
  // With lazy loading, the kernel gets its memory only now.
  Handle function = nullptr;
  NDP_TRY(MayBeRefused(session_.Call(cuModuleGetFunction, &function, module, "run"),
                       "load the kernel"));
  return function;
}

std::uint32_t NewSeed() {
  return static_cast<std::uint32_t>(SystemClock().Now().time_since_epoch().count());
}

}  // namespace ndp::selftest::cuda
