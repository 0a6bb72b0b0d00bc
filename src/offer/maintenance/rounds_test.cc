#include "maintenance/rounds.h"

#include <gtest/gtest.h>

#include <memory>
#include <optional>
#include <set>
#include <string>

#include "testing/manual_clock.h"
#include "testing/test_machine.h"

namespace ndp::maintenance {
namespace {

class RoundsTest : public testing::Test {
 protected:
  RoundsTest() {
    ledger_.machine = std::make_shared<inventory::MachineState>(TestGpus(1));
    ledger_.gpus.push_back({.uuid = "GPU-0", .occupancy = report::Occupancy::kFree});
  }

  Actions StepWith(const DriverFacts& driver) {
    const Facts facts{.now = clock_.Now(),
                      .settings = settings_,
                      .ledger = ledger_,
                      .names = names_,
                      .conditions = conditions_,
                      .choice = choice_,
                      .resets = ResetRecords(),
                      .driver = driver,
                      .others_run = [this] { return others_run_; },
                      .withheld_from = [](const std::set<std::string>&,
                                          MonoTime blocked) { return std::optional(blocked); }};
    Actions actions;
    rounds_.Step(facts, {job_}, actions);
    return actions;
  }

  ManualClock clock_;
  config::Settings settings_;
  ledger::Ledger ledger_;
  ledger::PodNames names_;
  Conditions conditions_{clock_};
  MigChoice choice_;
  bool others_run_ = false;
  Job job_{.id = "a",
           .gpu = "GPU-0",
           .targets = {{.gpu = "GPU-0"}},
           .reason = Reason::kResetWaits,
           .what = "the reset",
           .next_step = "wait",
           .step_for_pods = "delete the pods"};
  Rounds rounds_{1};
};

TEST_F(RoundsTest, ARoundBeginsOnlyWithAnOpenDriver) {
  const struct {
    DriverFacts driver;
    const char* message;
  } rows[] = {
      {{.open = true}, "the reset is under way"},
      // A GPU that needs a reset can make a scan fail.
      {{.open = true, .failed = true}, "the reset is under way"},
      {{.closed = true}, "the reset waits until the driver is available"},
      {{.closed = true, .failed = true}, "the reset waits until the driver is available"},
      {{.released = true, .closed = true, .failed = true}, "the reset waits for `ndp resume`"},
  };
  for (const auto& row : rows) {
    rounds_ = Rounds(1);
    const Actions actions = StepWith(row.driver);
    EXPECT_EQ(actions.conditions.at(0).message, row.message);
    EXPECT_EQ(actions.publish.has_value(), row.driver.open) << row.message;
  }
}

TEST_F(RoundsTest, TheDriverThatARoundHasClosedIsNoObstacle) {
  ASSERT_TRUE(StepWith({.open = true, .failed = true}).publish.has_value());
  rounds_.OnPublished({});
  EXPECT_TRUE(StepWith({.closed = true, .failed = true}).start.has_value());
}

TEST_F(RoundsTest, TheFirstObstacleDecidesTheNextStep) {
  const auto next_step = [this](const DriverFacts& driver) {
    return StepWith(driver).conditions.at(0).next_step;
  };
  others_run_ = true;
  EXPECT_TRUE(next_step({.open = true}).ends_with("remove the other GPU plugin"));
  EXPECT_FALSE(rounds_.waits_for_pods());
  ledger_.holders = {{{.gpu = "GPU-0"}, "job"}};
  EXPECT_EQ(next_step({.open = true}), "delete the pods");
  EXPECT_TRUE(rounds_.waits_for_pods());
  EXPECT_TRUE(next_step({.open = true, .call_hangs = true}).ends_with("reboot the node"));
  EXPECT_FALSE(rounds_.waits_for_pods());
}

}  // namespace
}  // namespace ndp::maintenance
