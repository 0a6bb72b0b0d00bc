// Random sequences of events on the node of model_node.h. NDP_MODEL_SEEDS=FIRST-LAST runs others.
#include <gtest/gtest.h>

#include <cstdlib>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/log.h"
#include "base/text.h"
#include "testing/model/model_node.h"

namespace ndp::maintenance {
namespace {

#ifdef __OPTIMIZE__
constexpr unsigned kSequences = 10'000;
#else
// Without optimisation they take ten times as long.
constexpr unsigned kSequences = 1'000;
#endif

void RunSequence(ModelNode& node) {
  for (unsigned events = 2 + node.Pick(7); events > 0 && node.violation().empty(); --events) {
    node.RandomEvent();
    // So that the next event meets a round at any of its steps.
    for (unsigned steps = node.Pick(2) == 0 ? 1 : node.Pick(9); steps > 0; --steps) node.GoOn();
  }
  // Some trouble lasts for minutes. Only then does a job run beside a call that hangs.
  const bool lasts = node.Pick(12) == 0 || node.HasHangingCall();
  for (unsigned turns = lasts ? 6 : 0; turns > 0; --turns) node.Wait();
  node.Settle();
}

class MaintenanceModelTest : public testing::Test {
 protected:
  MaintenanceModelTest() { log::Init({.verbosity = -1}); }
  ~MaintenanceModelTest() override { log::Init({}); }

  // Only for the reader of MPS's files, which the model never asks.
  const std::unique_ptr<os::EventLoop> loop_ = *os::EventLoop::Create();
  SystemClock clock_;
  os::DirectoryWatcher directories_{*loop_};
  metrics::Registry metrics_;
  mps::StatusReader mps_{{*loop_, clock_, directories_, metrics_, [] {}}};
};

TEST_F(MaintenanceModelTest, TheInvariantsHoldInRandomSequences) {
  const char* chosen = std::getenv("NDP_MODEL_SEEDS");
  const std::vector<std::string_view> range = Split(chosen != nullptr ? chosen : "", '-');
  const auto first = chosen != nullptr ? ParseUnsigned(range.front()).value() : 1;
  const auto last = chosen != nullptr ? ParseUnsigned(range.back()).value() : kSequences;
  std::map<std::string_view, int> seen;
  for (auto seed = static_cast<unsigned>(first); seed <= last; ++seed) {
    ModelNode node(seed, mps_, /*traces=*/false);
    RunSequence(node);
    for (const auto& [what, count] : node.seen()) seen[what] += count;
    if (node.violation().empty()) continue;
    ModelNode again(seed, mps_, /*traces=*/true);
    RunSequence(again);
    FAIL() << again.trace() << "NDP_MODEL_SEEDS=" << seed << " breaks invariant "
           << node.violation();
  }
  if (chosen != nullptr) return;
  // A model in which nothing happens would pass too.
  for (const std::string_view what : {"Allocate",
                                      "Prepare",
                                      "Prepare waits",
                                      "a GPU is reset",
                                      "a job has run",
                                      "a job hangs",
                                      "a job runs beside a hanging call",
                                      "a kill during a job",
                                      "a reset has failed",
                                      "a reset has worked",
                                      "a reset is due without the driver",
                                      "a layout is due without the driver",
                                      "a second instance",
                                      "ndp release",
                                      "persistence mode is restored",
                                      "reboot",
                                      "strategy mixed, layout",
                                      "strategy none, layout",
                                      "strategy single, layout",
                                      "the lock is refused",
                                      "the gate opens",
                                      "the gate closes",
                                      "holders of both APIs",
                                      "an upgrade changes the API",
                                      "a claim is deleted by force",
                                      "Unprepare is lost",
                                      "Unprepare is late",
                                      "a claim is adopted",
                                      "a claim is forgotten",
                                      "a claim has adminAccess",
                                      "a device is withheld",
                                      "the API server refuses",
                                      "the API server is away",
                                      "the node is reset and joins again"}) {
    EXPECT_GE(seen[what], kSequences / 1000) << what;
  }
}

// A GPU that cannot be read shows its old mode, so it must stay among the divided ones.
TEST(MigLayoutsTest, RemembersADividedGpuThatCannotBeRead) {
  ManualClock clock;
  const config::Settings settings;
  const Conditions conditions(clock);
  const ledger::PodNames names;
  const MigChoice no_layout;
  auto machine = TestMachine({ModelGpu{0}.Scan(), ModelGpu{1}.Scan()});
  machine.unreadable.push_back({1, "error"});
  const ledger::Ledger ledger{.machine = std::make_shared<inventory::MachineState>(machine)};
  State state(1, {.divided = {"GPU-0", "GPU-1"}});
  Step(state, {.settings = settings,
               .ledger = ledger,
               .names = names,
               .conditions = conditions,
               .choice = no_layout,
               .resets = ResetRecords(),
               .driver = {.open = true, .scanned = true},
               .others_run = [] { return false; }});
  EXPECT_EQ(state.layouts.record().divided, std::set<std::string>{"GPU-1"});
}

}  // namespace
}  // namespace ndp::maintenance
