#include "selftest/kernel.h"

#include <fmt/format.h>
#include <unistd.h>

#include <cstdint>
#include <span>
#include <utility>

#include "args/arguments.h"
#include "doc/json.h"
#include "selftest/active_checks.h"
#include "selftest/active_rules.h"
#include "selftest/checklist.h"
#include "selftest/child.h"
#include "selftest/cuda_session.h"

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

// The end of the process frees all of this.
Reply<> LaunchMix(Session& session, std::span<const std::uint32_t> input,
                  std::span<std::uint32_t> output) {
  Handle module = nullptr;
  Handle function = nullptr;
  Address numbers = 0;
  NDP_TRY(session.Call(cuModuleLoadData, &module, kPtx));
  NDP_TRY(session.Call(cuModuleGetFunction, &function, module, "mix"));
  NDP_TRY(session.Call(cuMemAlloc_v2, &numbers, input.size_bytes()));
  NDP_TRY(session.Call(cuMemcpyHtoD_v2, numbers, input.data(), input.size_bytes()));
  NDP_TRY(session.Launch(function, kBlocks, kThreads, numbers, kCount));
  NDP_TRY(session.Call(cuCtxSynchronize));
  return session.Call(cuMemcpyDtoH_v2, output.data(), numbers, output.size_bytes());
}

Reply<CheckResult> CheckKernel(Session& session, const std::string& uuid, bool alone) {
  NDP_TRY(session.Open(uuid, alone));
  std::vector<std::uint32_t> input(std::size_t{kThreads} * kBlocks);
  std::uint32_t next = NewSeed();
  for (std::uint32_t& number : input) number = next = next * 22695477U + 1;
  std::vector<std::uint32_t> output(input.size());
  NDP_TRY(LaunchMix(session, input, output));
  for (std::uint32_t i = 0; i < input.size(); ++i) {
    const std::uint32_t expected = i < kCount ? Mix(input[i], i) : input[i];
    if (output[i] == expected) continue;
    return CheckResult{
        Outcome::kFailed, "",
        fmt::format("wrong result: number {} is {:#x}, expected {:#x}", i, output[i], expected),
        kDiagnosticStep};
  }
  return CheckResult{Outcome::kPassed, "", "the CUDA test passed"};
}

CheckResult ResultOf(const Reply<CheckResult>& reply) {
  if (reply) return *reply;
  const Failure& failure = reply.error();
  if (!failure.is_refusal) return {Outcome::kFailed, "", failure.message, failure.next_step};
  return {Outcome::kSkipped, "", failure.message, failure.next_step};
}

void RunDeviceChecks(const std::string& uuid, bool alone, ActivePlan plan) {
  Session session;
  const CheckResult kernel = ResultOf(CheckKernel(session, uuid, alone));
  SendValue(CheckToDoc(kernel));
  if (kernel.outcome != Outcome::kPassed || plan.extent == Extent::kKernelOnly) return;
  for (const auto& [name, check] :
       {std::pair("arithmetic", &CheckArithmetic), std::pair("memory", &CheckMemory),
        std::pair("copies", &CheckCopies)}) {
    SendValue(name);
    const Reply<CheckResult> reply = check(session, plan);
    SendValue(CheckToDoc(ResultOf(reply)));
    // Memory that was not available belongs to a process, which also slows the copies down.
    if (check == &CheckMemory) {
      plan.judges_speed = reply && reply->figures.At("speedJudged") == true;
    }
    // After most errors, CUDA repeats the error for every call.
    if (!reply && !reply.error().is_refusal) return;
  }
}

}  // namespace
}  // namespace cuda

int RunKernelCommand(const std::string& name, const std::vector<std::string>& args) {
  const auto plan = doc::ParseJson(args.size() == 3 ? args[2] : "");
  if (!plan.ok()) return args::RefuseArguments(name, "only `ndp selftest` starts this");
  cuda::RunDeviceChecks(args[0], args[1] == "alone", doc::Read<ActivePlan>(ActiveFormat(), *plan));
  BeginStep("the shutdown of CUDA");
  _exit(0);
}

}  // namespace ndp::selftest
