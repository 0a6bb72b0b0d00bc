#include "app/verdict.h"

#include <gtest/gtest.h>

#include <chrono>
#include <string>
#include <utility>
#include <vector>

namespace ndp::app {
namespace {

using namespace std::chrono_literals;
using enum Verdict::Kind;
using enum Role::State;
using Answer = OtherPlugin::Answer;

Lack Hook(const char* path = "/hook") { return {.subject = "hook", .wanted = path}; }
Lack Root() { return {.subject = "root", .wanted = "/wrong", .comes_with_driver = true}; }
Lack Class() { return {.subject = "runtime", .blocks = false}; }
Lack Driver(const char* place = "/") {
  return {.subject = std::string(kDriverSubject), .wanted = place};
}
Lack Exclusive(const char* gpu = "GPU-0") {
  return {.subject = std::string(kComputeModeSubject), .gpu = gpu, .is_of_any_plugin = true};
}
Lack Limit(bool ends_with_layout) {
  return {.subject = "limit", .ends_with_layout = ends_with_layout};
}
Lack Worded(Lack lack, const char* text) {
  lack.text = text;
  return lack;
}
Lack AsWarning(Lack lack) {
  lack.blocks = false;
  return lack;
}

Findings Has(std::vector<Lack> lacks = {}) { return {.lacks = std::move(lacks)}; }
Findings Away(std::vector<Lack> lacks = {}) {
  return {.driver_is_away = true, .lacks = std::move(lacks)};
}
Findings Hides(const Lack& need) { return {.unchecked = {need}}; }

TEST(VerdictTest, JudgesEachChange) {
  const struct {
    const char* name;
    Change change;
    Verdict::Kind kind;
  } rows[] = {
      {"nothing is missing", {}, kWorks},
      {"a new lack", {Has({Hook()}), Has()}, kLacks},
      {"a new warning", {Has({Class()}), Has()}, kLacks},
      {"the same lack in other words", {Has({Worded(Hook(), "a")}), Has({Hook()})}, kWorks},
      {"another lack in the same words", {Has({Hook("/other")}), Has({Hook()})}, kLacks},
      {"a warning becomes worse", {Has({Hook()}), Has({AsWarning(Hook())})}, kLacks},
      {"a new lack on a broken node", {Has({Root()}), Has({Hook()})}, kLacks},
      {"a cure", {Has(), Has({Hook()})}, kWorks},
      {"half a cure", {Has({Hook()}), Has({Hook(), Root()})}, kWorks},
      {"a cure with a warning", {Has({Class()}), Has({Hook()})}, kWorks},
      {"a warning without a cure", {Has({Class(), Hook()}), Has({Hook()})}, kLacks},
      {"a hidden node", {Hides(Hook()), Has()}, kWorks},

      {"a lack that would outlast the layout", {Has({Limit(false)}), Has({Limit(true)})}, kLacks},
      {"the same until the layout applies", {Has({Limit(true)}), Has({Limit(true)})}, kWorks},
      {"a layout that cures", {Has({Limit(true)}), Has({Limit(false)})}, kWorks},

      {"sharing an exclusive GPU", {Has({Exclusive()}), Has()}, kLacks},
      {"sharing one more", {Has({Exclusive(), Exclusive("GPU-1")}), Has({Exclusive()})}, kLacks},
      {"it is shared already", {Has({Exclusive()}), Has({Exclusive()})}, kWorks},
      {"from MPS to time-slicing", {Has({Exclusive()}), {.uses_mps = true}}, kWorks},

      {"an outage", {Away(), Away()}, kUnknown},
      {"a lack that the outage explains", {Away({Root()}), Away()}, kUnknown},
      {"one that it does not", {Away({Hook()}), Away({Root()})}, kLacks},
      {"the driver is elsewhere", {Away({Root()}), Away(), true}, kWorks},
      {"elsewhere, with a mistake", {Away({Hook()}), Away(), true}, kLacks},
      {"only the other's driver is away", {Has({Root()}), Away({Root()})}, kLacks},

      {"refused, and now shared", {Has({Hook()}), Has({Hook()}), false, Hook()}, kLacks},
      {"refused, in an outage", {Away(), Away(), false, Root()}, kUnknown},
      {"refused, and it moves the driver", {Away(), Away(), true, Root()}, kUnknown},
      {"refused, and now hidden", {Hides(Hook()), Has(), false, Hook()}, kUnknown},
      {"refused, and all is seen that can be", {Hides(Class()), Has(), false, Class()}, kWorks},
      {"refused, and the lack has gone", {Has(), Has(), false, Hook()}, kWorks},
  };
  for (const auto& [name, change, kind] : rows) {
    const Verdict verdict = Judge(change);
    EXPECT_EQ(verdict.kind, kind) << name;
    EXPECT_EQ(verdict.lack.has_value(), kind == kLacks) << name;
  }
}

TEST(VerdictTest, NamesOnlyTheUncheckedNeedsThatAreNew) {
  const Verdict verdict = Judge({{.unchecked = {Hook(), Root()}}, Hides(Root())});
  ASSERT_EQ(verdict.unchecked.size(), 1);
  EXPECT_EQ(verdict.unchecked[0].subject, "hook");
}

constexpr MonoTime kNow{1h};

OtherPlugin Says(Findings findings) {
  return {.runs = true,
          .serves = true,
          .answer = Answer::kGiven,
          .findings = std::move(findings),
          .has_gpus = true,
          .has_reached_driver = true};
}
OtherPlugin Gives(Answer answer) { return {.runs = true, .serves = true, .answer = answer}; }
Role StandsBy(const Lack& lack, bool is_proven = true) {
  return {.state = kStandingBy, .lack = lack, .is_proven = is_proven, .grace_until = kNow};
}

TEST(RoleTest, FollowsEachVerdictInEachState) {
  const Role starting, waiting{.state = kStandingBy}, serving{.state = kServing};
  const Role offering{.state = kServing, .has_offered = true};
  const OtherPlugin none, fine = Says(Has()), lost = Says(Away({Driver(), Root()}));
  const OtherPlugin silent = Gives(Answer::kNone), idle{.runs = true, .answer = Answer::kNone};
  OtherPlugin without_gpus = lost;
  without_gpus.has_gpus = false;
  const struct {
    const char* name;
    Role role;
    Findings own;
    OtherPlugin other;
    Role::State state;
    bool is_ready;
  } rows[] = {
      {"works", starting, Has(), fine, kServing, true},
      {"lacks, alone", starting, Has({Hook()}), none, kServing, true},
      {"lacks", starting, Has({Hook()}), fine, kStandingBy, false},
      {"asks", starting, Has({Hook()}), Gives(Answer::kAwaited), kStarting, false},
      {"gets no answer", starting, Has({Hook()}), silent, kStandingBy, false},
      {"both lack", starting, Has({Hook()}), Says(Has({Hook()})), kServing, true},
      {"the other is broken", starting, Has({Root()}), Says(Has({Hook()})), kStandingBy, false},
      {"beside NVIDIA's", starting, Has({Hook()}), Gives(Answer::kNotNdp), kStandingBy, false},
      {"NVIDIA's has it too", starting, Has({Exclusive()}), Gives(Answer::kNotNdp), kServing, true},
      {"a warning, and none serves", starting, Has({Class()}), idle, kServing, true},
      {"only we have no driver", starting, Away({Driver()}), fine, kStandingBy, false},
      {"both have none", starting, Away({Driver()}), lost, kStandingBy, true},
      {"we look elsewhere", starting, Away({Driver("/x")}), lost, kStandingBy, false},
      {"a mistake in an outage", starting, Away({Driver(), Hook()}), lost, kStandingBy, false},
      {"a node without GPUs", starting, Away({Driver()}), without_gpus, kServing, true},

      {"the lack has gone", StandsBy(Root()), Has(), fine, kServing, true},
      {"the other has gone", StandsBy(Root()), Has({Root()}), none, kServing, true},
      {"the other is silent", StandsBy(Root()), Has({Root()}), silent, kStandingBy, false},
      {"the kubelet restarts", StandsBy(Class()), Has({Class()}), idle, kStandingBy, false},
      {"an outage", StandsBy(Root()), Away(), lost, kStandingBy, false},
      {"an outage, no answer", StandsBy(Root(), false), Away(), lost, kStandingBy, false},
      {"the other's outage", StandsBy(Root(), false), Has({Root()}), lost, kStandingBy, false},
      {"the other loses it too", StandsBy(Driver()), Away({Driver()}), lost, kStandingBy, false},
      {"it notices late", StandsBy(Driver(), false), Away({Driver()}), lost, kStandingBy, true},
      {"its answer is late", StandsBy(Hook(), false), Has({Hook()}), Says(Has({Hook()})), kServing,
       true},

      {"the driver is back", waiting, Has(), lost, kServing, true},
      {"back, and it shows a lack", waiting, Has({Root()}), lost, kStandingBy, false},
      {"back for the other", waiting, Away({Driver()}), fine, kStandingBy, false},
      {"the other was replaced", waiting, Away({Driver()}), none, kServing, true},

      {"a lack before the first offer", serving, Has({Hook()}), fine, kStandingBy, false},
      {"a lack after it", offering, Has({Hook()}), fine, kServing, true},
      {"an outage after it", offering, Away(), lost, kServing, true},
  };
  for (const auto& row : rows) {
    const Role next = NextRole(row.role, row.own, /*offers=*/false, row.other, kNow);
    EXPECT_EQ(next.state, row.state) << row.name;
    EXPECT_EQ(next.allows_readiness(), row.is_ready) << row.name;
  }
}

TEST(RoleTest, WaitsForARestartOfTheOtherPlugin) {
  const Findings own = Has({Hook()});
  Role role = NextRole({}, own, false, Says(Has()), kNow);
  role = NextRole(role, own, false, {}, kNow + 14s);
  EXPECT_EQ(role.state, kStandingBy);
  EXPECT_EQ(NextRole(role, own, false, Gives(Answer::kAwaited), kNow + 16s).state, kStandingBy);
  EXPECT_EQ(NextRole(role, own, false, {}, kNow + 16s).state, kServing);
}

TEST(RoleTest, WaitsTwoMinutesForItsFirstAnswersWhileAnotherPluginServes) {
  const Findings slow{.awaits_answers_since = kNow};
  const OtherPlugin fine = Says(Has());
  const Role serving{.state = kServing};
  const struct {
    const char* name;
    Role role;
    Findings own;
    OtherPlugin other;
    Duration age;
    Role::State state;
  } rows[] = {
      {"a slow driver", {}, slow, fine, 119s, kStarting},
      {"beside NVIDIA's", {}, slow, Gives(Answer::kNotNdp), 119s, kStarting},
      {"the driver has opened late", StandsBy(Driver(), false), slow, fine, 119s, kStandingBy},
      {"all have answered", {}, Has(), fine, 10s, kServing},
      {"a GPU hangs", {}, slow, fine, 120s, kServing},
      {"alone", {}, slow, {}, 10s, kServing},
      {"the other does not serve", {}, slow, {.runs = true}, 10s, kServing},
      {"it serves already", serving, slow, fine, 10s, kServing},
  };
  for (const auto& row : rows) {
    const Role next = NextRole(row.role, row.own, /*offers=*/false, row.other, kNow + row.age);
    EXPECT_EQ(next.state, row.state) << row.name;
    EXPECT_EQ(next.allows_readiness(), row.state == kServing) << row.name;
  }
}

TEST(RoleTest, AnOldAnswerOfTheDriverProvesNothing) {
  OtherPlugin other = Says(Has());
  EXPECT_TRUE(NextRole({}, Away({Driver()}), false, other, kNow).is_proven);
  other.has_reached_driver = false;
  EXPECT_FALSE(NextRole({}, Away({Driver()}), false, other, kNow).is_proven);
}

}  // namespace
}  // namespace ndp::app
