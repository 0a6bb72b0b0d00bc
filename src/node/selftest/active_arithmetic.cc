#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <set>
#include <vector>

#include "base/text.h"
#include "selftest/active_checks.h"
#include "selftest/active_kernels.h"
#include "selftest/active_rules.h"

namespace ndp::selftest::cuda {
namespace {

// Enough to fill each multiprocessor, so that all of them get work.
constexpr unsigned kBlocksOfMultiprocessor = 4;
constexpr std::size_t kBytesOfBlock = kThreadsOfBlock * sizeof(std::uint32_t);

struct BlockInfo {
  std::uint32_t multiprocessor, cycles;
};

// What is wrong in a run of one unit.
struct UnitErrors {
  std::set<std::uint32_t> dissenters;
  bool no_majority = false, processor_differs = false;

  // Empty if nothing is.
  std::string Text() const {
    std::vector<std::string> parts;
    if (!dissenters.empty()) {
      const bool one = dissenters.size() == 1;
      parts.push_back(fmt::format("multiprocessor{} {} disagree{} with the majority",
                                  one ? "" : "s", fmt::join(dissenters, ", "), one ? "s" : ""));
    }
    if (no_majority) parts.emplace_back("the multiprocessors disagree without a majority");
    if (processor_differs) parts.emplace_back("the majority disagrees with the CPU");
    return Join(parts, " and ");
  }
};

class UnitRunner {
 public:
  // `hashes` and `infos` have room for `blocks`.
  UnitRunner(Session& session, unsigned blocks, Address hashes, Address infos)
      : session_(session), blocks_(blocks), hashes_(hashes), infos_(infos) {}

  // Each call has the same operands.
  Reply<UnitErrors> Run(const ArithmeticUnit& unit, Handle kernel) {
    UnitErrors errors;
    for (const OperandMask mask : unit.masks) {
      NDP_TRY(const double seconds, Launch(unit, kernel, kShortRounds, mask));
      NDP_TRY(const auto majority, Compare(errors));
      if (majority && !ProcessorConfirms(unit, mask, *majority)) errors.processor_differs = true;
      NDP_TRY(Launch(unit, kernel, LongRounds(seconds), mask));
      NDP_TRY(Compare(errors));
    }
    return errors;
  }

  // How many multiprocessors have run a block.
  std::size_t reached() const { return reached_.size(); }

 private:
  Reply<double> Launch(const ArithmeticUnit& unit, Handle kernel, std::uint32_t rounds,
                       OperandMask mask) {
    constexpr std::uint32_t kHurtNone = 0xFFFFFFFF;
    return session_.Time(fmt::format("the kernel of {}", unit.name), [&] {
      return session_.Launch(kernel, blocks_, kThreadsOfBlock, hashes_, infos_, seed_, rounds,
                             mask.keep, mask.set, kHurtNone);
    });
  }

  // Returns the hashes of the majority, which are valid until the next call.
  Reply<std::optional<std::string_view>> Compare(UnitErrors& errors) {
    bytes_.resize(blocks_ * kBytesOfBlock);
    std::vector<BlockInfo> infos(blocks_);
    NDP_TRY(session_.Call(cuMemcpyDtoH_v2, bytes_.data(), hashes_, bytes_.size()));
    NDP_TRY(session_.Call(cuMemcpyDtoH_v2, infos.data(), infos_, blocks_ * sizeof(BlockInfo)));
    std::vector<BlockAnswer> answers;
    for (unsigned block = 0; block < blocks_; ++block) {
      reached_.insert(infos[block].multiprocessor);
      answers.push_back({infos[block].multiprocessor,
                         std::string_view(bytes_).substr(block * kBytesOfBlock, kBytesOfBlock)});
    }
    BlockVote vote = VoteOf(answers);
    errors.dissenters.merge(vote.dissenters);
    if (!vote.majority) errors.no_majority = true;
    return vote.majority;
  }

  // Checks one thread of each warp, each time in another lane.
  bool ProcessorConfirms(const ArithmeticUnit& unit, OperandMask mask,
                         std::string_view hashes) const {
    if (unit.on_processor == nullptr) return true;
    constexpr std::uint32_t kWarpAndOne = 33;
    for (std::uint32_t thread = 0; thread < kThreadsOfBlock; thread += kWarpAndOne) {
      std::uint32_t hash = 0;
      std::memcpy(&hash, &hashes[thread * sizeof hash], sizeof hash);
      if (hash != HashOnProcessor(unit, thread, seed_, kShortRounds, mask)) return false;
    }
    return true;
  }

  Session& session_;
  const unsigned blocks_;
  const Address hashes_, infos_;
  const std::uint32_t seed_ = NewSeed();
  std::string bytes_;
  std::set<std::uint32_t> reached_;
};

// The names of units, by what is wrong with them.
using WrongUnits = std::map<std::string, std::vector<std::string>>;

// "multiprocessor 17 disagrees with the majority in fp32, fp64"
std::string WrongUnitsText(const WrongUnits& wrong) {
  std::vector<std::string> parts;
  for (const auto& [text, units] : wrong) parts.push_back(text + " in " + Join(units, ", "));
  return Join(parts, "; ");
}

struct ArithmeticRun {
  WrongUnits repeated, once;
  std::vector<std::string> skipped;
  std::size_t units = 0;  // that have run
  std::size_t reached = 0, multiprocessors = 0;
};

Reply<> TestUnit(Session& session, UnitRunner& runner, const ArithmeticUnit& unit,
                 ArithmeticRun& run) {
  Resources resources(session);
  NDP_TRY(Handle kernel, resources.Compile(UnitPtx(unit).c_str()));
  NDP_TRY(const UnitErrors first, runner.Run(unit, kernel));
  ++run.units;
  if (first.Text().empty()) return {};
  NDP_TRY(const UnitErrors second, runner.Run(unit, kernel));
  (second.Text().empty() ? run.once : run.repeated)[first.Text()].emplace_back(unit.name);
  return {};
}

CheckResult ArithmeticResult(const ArithmeticRun& run) {
  CheckResult result{Outcome::kPassed, "",
                     fmt::format("{} of {} multiprocessors agree in {} units", run.reached,
                                 std::max(run.reached, run.multiprocessors), run.units)};
  if (run.units == 0) result = {Outcome::kSkipped, "", "no unit has run"};
  if (!run.once.empty()) result = WrongResult(WrongUnitsText(run.once), /*repeated=*/false);
  if (!run.repeated.empty()) {
    const std::string others = run.once.empty() ? "" : "; " + result.message;
    result = WrongResult(WrongUnitsText(run.repeated), /*repeated=*/true);
    result.message += others;
  }
  if (!run.skipped.empty()) {
    result.message +=
        "; skipped what this GPU or driver cannot compile: " + Join(run.skipped, ", ");
  }
  result.figures = doc::MapOf(
      {{"multiprocessors", run.reached},
       {"units", run.units},
       {"skippedUnits", std::vector<doc::Value>(run.skipped.begin(), run.skipped.end())}});
  return result;
}

}  // namespace

Reply<CheckResult> CheckArithmetic(Session& session, const ActivePlan& /*plan*/) {
  NDP_TRY(const int multiprocessors, session.Attribute(kMultiprocessorCount));
  NDP_TRY(const int major, session.Attribute(kCapabilityMajor));
  NDP_TRY(const int minor, session.Attribute(kCapabilityMinor));
  const unsigned blocks = static_cast<unsigned>(multiprocessors) * kBlocksOfMultiprocessor;
  Resources resources(session);
  NDP_TRY(const Address hashes, resources.Allocate(blocks * kBytesOfBlock));
  NDP_TRY(const Address infos, resources.Allocate(blocks * sizeof(BlockInfo)));
  UnitRunner runner(session, blocks, hashes, infos);
  ArithmeticRun run{.multiprocessors = static_cast<std::size_t>(multiprocessors)};
  for (const ArithmeticUnit& unit : ArithmeticUnits()) {
    if (10 * major + minor >= unit.oldest_gpu) {
      const Reply<> tested = TestUnit(session, runner, unit, run);
      if (tested) continue;
      if (!tested.error().is_refusal) return std::unexpected(tested.error());
    }
    run.skipped.emplace_back(unit.name);
  }
  run.reached = runner.reached();
  return ArithmeticResult(run);
}

}  // namespace ndp::selftest::cuda
