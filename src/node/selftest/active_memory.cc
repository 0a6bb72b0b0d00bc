#include <fmt/format.h>

#include <algorithm>
#include <vector>

#include "selftest/active_checks.h"
#include "selftest/active_kernels.h"
#include "selftest/active_rules.h"

namespace ndp::selftest::cuda {
namespace {

constexpr std::uint64_t kMebibyte = 1 << 20;
// A launch covers one piece, which takes a slow GPU about a tenth of a second.
constexpr std::uint64_t kPieceBytes = 1024 * kMebibyte;

struct Piece {
  Address address = 0;
  std::uint64_t offset = 0, bytes = 0;  // within all that is tested
};

// As the kernel writes it.
struct WrongCells {
  std::uint64_t count = 0, index = 0;
};

struct MemoryPass {
  std::uint32_t mode;
  std::uint64_t was, now;
  int accesses;  // of each cell
};
// Write, verify and invert, and verify: each bit is read as 0 and as 1.
constexpr MemoryPass kMemoryPasses[] = {{2, 0, 0, 1}, {3, 0, ~0ULL, 2}, {1, ~0ULL, 0, 1}};

struct MemoryRun {
  std::uint64_t wrong_cells = 0;   // in the worst pass
  std::uint64_t wrong_offset = 0;  // of one of them, in bytes
  double best_rate = 0;            // GB/s
};

class MemoryTester {
 public:
  explicit MemoryTester(Session& session) : session_(session), resources_(session) {}

  // Takes up to `wanted` bytes. Fails only if it gets nothing.
  Reply<> Prepare(std::uint64_t wanted) {
    constexpr unsigned kBlocksForEach = 64;
    NDP_TRY(const int multiprocessors, session_.Attribute(kMultiprocessorCount));
    blocks_ = static_cast<unsigned>(multiprocessors) * kBlocksForEach;
    NDP_TRY(kernel_, resources_.Compile(MemoryPtx()));
    NDP_TRY(errors_, resources_.Allocate((wanted / kPieceBytes + 1) * sizeof(WrongCells)));
    while (bytes_ < wanted) {
      const std::uint64_t size = std::min(wanted - bytes_, kPieceBytes);
      const Reply<Address> address = resources_.Allocate(size);
      if (!address && address.error().is_refusal && bytes_ > 0) break;
      if (!address) return std::unexpected(address.error());
      pieces_.push_back({*address, bytes_, size});
      bytes_ += size;
    }
    return {};
  }

  // Each call has the same pattern.
  Reply<MemoryRun> Run() {
    MemoryRun run;
    for (const MemoryPass& pass : kMemoryPasses) {
      std::vector<WrongCells> wrong(pieces_.size());
      const std::size_t size = wrong.size() * sizeof(WrongCells);
      NDP_TRY(session_.Call(cuMemcpyHtoD_v2, errors_, wrong.data(), size));
      NDP_TRY(const double seconds,
              session_.Time("the memory kernel", [&] { return Queue(pass); }));
      NDP_TRY(session_.Call(cuMemcpyDtoH_v2, wrong.data(), errors_, size));
      run.best_rate =
          std::max(run.best_rate, static_cast<double>(bytes_) * pass.accesses / seconds / 1e9);
      std::uint64_t count = 0;
      for (std::size_t i = 0; i < wrong.size(); ++i) {
        count += wrong[i].count;
        if (wrong[i].count > 0) run.wrong_offset = pieces_[i].offset + wrong[i].index * kCellBytes;
      }
      run.wrong_cells = std::max(run.wrong_cells, count);
    }
    return run;
  }

  std::uint64_t bytes() const { return bytes_; }

 private:
  // A pass covers all pieces before the next one begins, so two addresses of one cell show.
  Reply<> Queue(const MemoryPass& pass) {
    Address errors = errors_;
    for (const Piece& piece : pieces_) {
      const std::uint64_t seed = seed_ + piece.offset / kCellBytes * kCellFactor;
      NDP_TRY(session_.Launch(kernel_, blocks_, kThreadsOfBlock, piece.address,
                              piece.bytes / kCellBytes, seed, pass.was, pass.now, pass.mode,
                              errors));
      errors += sizeof(WrongCells);
    }
    return {};
  }

  Session& session_;
  Resources resources_;
  const std::uint64_t seed_ = NewSeed();
  Handle kernel_ = nullptr;
  unsigned blocks_ = 0;
  Address errors_ = 0;  // a WrongCells for each piece
  std::vector<Piece> pieces_;
  std::uint64_t bytes_ = 0;
};

// In GB/s; 0 if CUDA does not tell. Memory transfers twice in each cycle.
double MemoryPeak(Session& session) {
  return 2e3 * session.Attribute(kMemoryKilohertz).value_or(0) *
         session.Attribute(kMemoryBusBits).value_or(0) / 8 / 1e9;
}

std::string WrongCellsText(const MemoryRun& run) {
  if (run.wrong_cells == 1)
    return fmt::format("the cell at offset {:#x} is wrong", run.wrong_offset);
  return fmt::format("{} cells are wrong, such as that at offset {:#x}", run.wrong_cells,
                     run.wrong_offset);
}

}  // namespace

Reply<CheckResult> CheckMemory(Session& session, const ActivePlan& plan) {
  std::size_t free = 0, total = 0;
  NDP_TRY(session.Call(cuMemGetInfo_v2, &free, &total));
  const std::uint64_t wanted = BytesToTest(plan.extent, free);
  if (wanted == 0) {
    return CheckResult{Outcome::kSkipped, "", fmt::format("only {} MiB are free", free / kMebibyte),
                       "run the selftest again when the GPU is free"};
  }
  MemoryTester tester(session);
  NDP_TRY(tester.Prepare(wanted));
  NDP_TRY(const MemoryRun run, tester.Run());

  const bool has_all = tester.bytes() == wanted;
  const double peak = MemoryPeak(session);
  const Speed speed{run.best_rate, peak, plan.judges_speed && has_all ? peak : 0};
  CheckResult result{
      Outcome::kPassed, "",
      fmt::format("{} of {} MiB tested without an error, at {}", tester.bytes() / kMebibyte,
                  total / kMebibyte, RateText(speed.measured)),
      plan.next_step};
  if (peak > 0) result.message += fmt::format(", {}% of the peak", PercentOf(speed.measured, peak));
  if (!plan.limit.empty()) result.message += "; only a part, because " + plan.limit;
  if (!has_all) {
    result.message += fmt::format("; skipped {} MiB that CUDA could not allocate",
                                  (wanted - tester.bytes()) / kMebibyte);
  }
  if (run.wrong_cells > 0) {
    NDP_TRY(const MemoryRun second, tester.Run());
    result = WrongResult(WrongCellsText(run), second.wrong_cells > 0);
  } else if (IsSlow(speed)) {
    result.outcome = Outcome::kWarning;
    result.message += fmt::format("; expected at least {}%", kSlowPercent);
    result.next_step =
        "compare the clocks and the power limit with those of a good GPU (`nvidia-smi -q -d "
        "CLOCK,POWER`); if they are equal, run NVIDIA's field diagnostic";
  }
  result.figures = SpeedFigures(speed);
  result.figures.Set("testedMiB", tester.bytes() / kMebibyte);
  result.figures.Set("totalMiB", total / kMebibyte);
  return result;
}

}  // namespace ndp::selftest::cuda
