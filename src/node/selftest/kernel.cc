#include "selftest/kernel.h"

#include <dlfcn.h>
#include <fmt/format.h>
#include <fmt/ranges.h>
#include <unistd.h>

#include <cstdint>
#include <span>

#include "args/arguments.h"
#include "base/text.h"
#include "selftest/checklist.h"
#include "selftest/child.h"
#include "selftest/cuda_abi.h"

namespace ndp::selftest {
namespace cuda {
namespace {

// Does to each number what Mix does. The driver compiles it for whatever GPU there is.
constexpr char kPtx[] = R"(.version 6.0
.target sm_35
.address_size 64
.visible .entry mix(.param .u64 numbers, .param .u32 count)
{
.reg .pred %past;
.reg .b32 %r<7>;
.reg .b64 %rd<2>;
ld.param.u64 %rd0, [numbers];
ld.param.u32 %r0, [count];
mov.u32 %r1, %ctaid.x;
mov.u32 %r2, %ntid.x;
mov.u32 %r3, %tid.x;
mad.lo.u32 %r4, %r1, %r2, %r3;
setp.ge.u32 %past, %r4, %r0;
@%past ret;
cvta.to.global.u64 %rd0, %rd0;
mul.wide.u32 %rd1, %r4, 4;
add.u64 %rd0, %rd0, %rd1;
ld.global.u32 %r5, [%rd0];
mad.lo.u32 %r5, %r5, 1664525, %r4;
shr.u32 %r6, %r5, 15;
xor.b32 %r5, %r5, %r6;
st.global.u32 [%rd0], %r5;
ret;
}
)";

constexpr std::uint32_t Mix(std::uint32_t number, std::uint32_t index) {
  const std::uint32_t mixed = number * 1664525U + index;
  return mixed ^ (mixed >> 15U);
}

constexpr unsigned kThreads = 128;  // of a block
constexpr unsigned kBlocks = 129;
// The last block is not full, and the numbers after this count must stay as they are.
constexpr unsigned kCount = kThreads * kBlocks - 5;

constexpr char kDiagnosticStep[] =
    "keep pods off this GPU (`ndp health fence`), and run NVIDIA's field diagnostic";

template <typename... Parameters>
struct Symbol {
  const char* name;
};
#define NDP_DECLARE(name, ...) constexpr Symbol<__VA_ARGS__> name{#name};
NDP_CUDA_CALLS(NDP_DECLARE)  // NOLINT(readability-identifier-naming): the names of CUDA
#undef NDP_DECLARE

std::string StepAfter(int status) {
  switch (status) {
    case kNoDevice:
      return "CUDA finds no GPU: check the kernel module and /dev/nvidia* with `ndp doctor`";
    case kJitCompilerNotFound:
      return "libnvidia-ptxjitcompiler.so.1 is missing: install it with the version of the driver";
    case kSystemNotReady:
      return "start nvidia-fabricmanager";
    case kSystemDriverMismatch:
      return "libcuda and the kernel module have different versions: reboot the node";
    case kOutOfMemory:
    case kDeviceUnavailable:
      return "use nvidia-smi to see which processes use the GPU, and check its compute mode";
    case kUnknownError:
      return kReloadUvmStep;
    default:
      return "run `ndp doctor`, and look for NVRM messages in the kernel log (dmesg)";
  }
}

class KernelRun {
 public:
  explicit KernelRun(void* library) : library_(library) {}

  CheckResult Run(const std::string& uuid, bool alone) {
    Device device = 0;
    if (!Call(cuInit, 0U) || !Find(uuid, alone, device)) return failure_;
    std::vector<std::uint32_t> input(std::size_t{kThreads} * kBlocks);
    // Other numbers each time, so that what an earlier run has left in memory is wrong.
    auto next = static_cast<std::uint32_t>(SystemClock().Now().time_since_epoch().count());
    for (std::uint32_t& number : input) number = next = next * 22695477U + 1;
    std::vector<std::uint32_t> output(input.size());
    if (!Launch(device, input, output)) return failure_;
    for (std::uint32_t i = 0; i < input.size(); ++i) {
      const std::uint32_t expected = i < kCount ? Mix(input[i], i) : input[i];
      if (output[i] == expected) continue;
      return {
          Outcome::kFailed, "",
          fmt::format("wrong result: number {} is {:#x}, expected {:#x}", i, output[i], expected),
          kDiagnosticStep};
    }
    return {Outcome::kPassed, "", "the CUDA test passed"};
  }

 private:
  template <typename... Parameters>
  auto Lookup(Symbol<Parameters...> symbol) const {
    return reinterpret_cast<int (*)(Parameters...)>(dlsym(library_, symbol.name));
  }

  template <typename... Parameters, typename... Arguments>
  bool Call(Symbol<Parameters...> symbol, Arguments... arguments) {
    const auto function = Lookup(symbol);
    if (function == nullptr) {
      const bool is_empty = Lookup(cuInit) == nullptr;
      return Fail(
          fmt::format("libcuda.so.1 has no {}", symbol.name),
          is_empty ? "this is not the driver's libcuda: install that; a replay cannot run a kernel"
                   : "install driver 470 or later");
    }
    BeginStep(symbol.name);
    const int status = function(arguments...);
    return status == 0 || FailWith(symbol.name, status);
  }

  bool FailWith(const char* call, int status) {
    const char* name = nullptr;
    if (const auto describe = Lookup(cuGetErrorName)) describe(status, &name);
    return Fail(fmt::format("{}: {} ({})", call, name != nullptr ? name : "error", status),
                StepAfter(status));
  }

  bool Fail(std::string message, std::string next_step) {
    failure_ = {Outcome::kFailed, "", std::move(message), std::move(next_step)};
    return false;
  }

  // By its UUID, so that the kernel never runs on a GPU of somebody else.
  bool Find(const std::string& uuid, bool alone, Device& device) {
    int count = 0;
    if (!Call(cuDeviceGetCount, &count)) return false;
    if (alone && count > 1) {
      return Fail(fmt::format("CUDA sees {} devices, but the allocation has one", count),
                  "containers may not be isolated; please report that, with this output");
    }
    const bool has_prefix = uuid.starts_with("GPU-") || uuid.starts_with("MIG-");
    std::string digits = uuid.substr(has_prefix ? 4 : 0);
    std::erase(digits, '-');
    for (int ordinal = 0; ordinal < count; ++ordinal) {
      Uuid found{};
      if (!Call(cuDeviceGet, &device, ordinal) || !Call(cuDeviceGetUuid_v2, &found, device)) {
        return false;
      }
      std::string text;
      for (const unsigned char byte : found.bytes) text += fmt::format("{:02x}", byte);
      if (uuid.empty() || EqualsIgnoreCase(text, digits)) return true;
    }
    return Fail(fmt::format("{} is not among the {} devices of CUDA", uuid, count),
                "check that each /dev/nvidia* has the minor number of its name");
  }

  // The end of the process frees all of this.
  bool Launch(Device device, std::span<const std::uint32_t> input,
              std::span<std::uint32_t> output) {
    Handle context = nullptr;
    Handle module = nullptr;
    Handle function = nullptr;
    Address numbers = 0;
    unsigned count = kCount;
    void* parameters[] = {&numbers, &count};
    return Call(cuDevicePrimaryCtxRetain, &context, device) && Call(cuCtxSetCurrent, context) &&
           Call(cuModuleLoadData, &module, kPtx) &&
           Call(cuModuleGetFunction, &function, module, "mix") &&
           Call(cuMemAlloc_v2, &numbers, input.size_bytes()) &&
           Call(cuMemcpyHtoD_v2, numbers, input.data(), input.size_bytes()) &&
           Call(cuLaunchKernel, function, kBlocks, 1U, 1U, kThreads, 1U, 1U, 0U, nullptr,
                parameters, nullptr) &&
           Call(cuCtxSynchronize) &&
           Call(cuMemcpyDtoH_v2, output.data(), numbers, output.size_bytes());
  }

  void* library_;
  CheckResult failure_;
};

CheckResult LoadAndRun(const std::string& uuid, bool alone) {
  BeginStep("the loading of libcuda");
  void* library = dlopen("libcuda.so.1", RTLD_NOW);
  if (library != nullptr) return KernelRun(library).Run(uuid, alone);
  // NOLINTNEXTLINE(concurrency-mt-unsafe): there is one thread.
  return {Outcome::kFailed, "", fmt::format("a container cannot load CUDA: {}", dlerror()),
          "install libcuda with the version of the driver, and the libraries that it needs"};
}

}  // namespace
}  // namespace cuda

int RunKernelCommand(const std::string& name, const std::vector<std::string>& args) {
  if (args.size() != 2) return args::RefuseArguments(name, "only `ndp selftest` starts this");
  SendValue(CheckToDoc(cuda::LoadAndRun(args[0], args[1] == "alone")));
  BeginStep("the shutdown of CUDA");
  _exit(0);
}

}  // namespace ndp::selftest
