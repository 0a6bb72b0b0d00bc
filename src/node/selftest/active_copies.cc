#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <span>

#include "selftest/active_checks.h"
#include "selftest/active_kernels.h"
#include "selftest/active_rules.h"

namespace ndp::selftest::cuda {
namespace {

// On an H200, this size reaches 97 % of the speed of 256 MiB.
constexpr std::size_t kCopyBytes = 16 << 20;
constexpr int kCopiesEachWay = 5;

struct CopyBuffers {
  void *source = nullptr, *target = nullptr;  // pinned
  Address on_gpu = 0;
};

struct CopyRun {
  double to_gpu = 0, from_gpu = 0;  // the best rates, in GB/s
  bool differs = false;
};

Reply<CopyRun> RunCopies(Session& session, const CopyBuffers& buffers) {
  const auto there = [&] {
    return session.Call(cuMemcpyHtoDAsync_v2, buffers.on_gpu, buffers.source, kCopyBytes, nullptr);
  };
  const auto back = [&] {
    return session.Call(cuMemcpyDtoHAsync_v2, buffers.target, buffers.on_gpu, kCopyBytes, nullptr);
  };
  CopyRun run;
  // No two words are equal, and none is as in an earlier run, so a copy that does nothing shows.
  std::uint64_t next = NewSeed();
  for (auto& word : std::span(static_cast<std::uint64_t*>(buffers.source), kCopyBytes / 8)) {
    word = next += kCellFactor;
  }
  for (int i = 0; i < kCopiesEachWay; ++i) {
    NDP_TRY(const double to_gpu, session.Time("the copy to the GPU", there));
    NDP_TRY(const double from_gpu, session.Time("the copy from the GPU", back));
    run.to_gpu = std::max(run.to_gpu, kCopyBytes / to_gpu / 1e9);
    run.from_gpu = std::max(run.from_gpu, kCopyBytes / from_gpu / 1e9);
    run.differs |= std::memcmp(buffers.source, buffers.target, kCopyBytes) != 0;
  }
  return run;
}

}  // namespace

Reply<CheckResult> CheckCopies(Session& session, const ActivePlan& plan) {
  Resources resources(session);
  CopyBuffers buffers;
  NDP_TRY(buffers.on_gpu, resources.Allocate(kCopyBytes));
  NDP_TRY(buffers.source, resources.AllocatePinned(kCopyBytes));
  NDP_TRY(buffers.target, resources.AllocatePinned(kCopyBytes));
  NDP_TRY(const CopyRun run, RunCopies(session, buffers));

  const Speed speed{std::min(run.to_gpu, run.from_gpu), plan.link.peak.GigabytesPerSecond(),
                    plan.judges_speed ? plan.link.expected.GigabytesPerSecond() : 0};
  CheckResult result{
      Outcome::kPassed, "",
      fmt::format("{} to the GPU and {} back", RateText(run.to_gpu), RateText(run.from_gpu))};
  if (speed.peak > 0) {
    result.message +=
        fmt::format(", {}% of {}", PercentOf(speed.measured, speed.peak), plan.link.peak.Text());
  }
  if (run.differs) {
    NDP_TRY(const CopyRun second, RunCopies(session, buffers));
    result = WrongResult("the data differs after a copy to the GPU and back", second.differs);
  } else if (IsSlow(speed)) {
    result.outcome = Outcome::kWarning;
    result.message += fmt::format("; expected at least {}%", kSlowPercent);
    if (plan.link.expected != plan.link.peak) result.message += " of " + plan.link.expected.Text();
    result.next_step =
        "run the selftest again while the node is idle; if copies stay slow, check the link with "
        "`nvidia-smi -q`, and reseat the GPU and its riser";
  } else if (plan.judges_speed && plan.link.expected != plan.link.peak) {
    result.message += fmt::format("; a virtual machine needs only {}% of {}", kSlowPercent,
                                  plan.link.expected.Text());
  }
  result.figures = SpeedFigures(speed);
  return result;
}

}  // namespace ndp::selftest::cuda
