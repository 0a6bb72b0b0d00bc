#include "health/state_file.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "doc/json.h"
#include "testing/result_matchers.h"

namespace ndp::health {
namespace {
using namespace std::chrono_literals;
using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::Key;

Condition Problem(std::string_view reason) {
  return {.reason = Reason::Named(reason), .message = "m", .blocks = true, .since = WallTime{}};
}

GpuRecord FullRecord() {
  GpuRecord record;
  record.faults = {{.condition = {.reason = Reason::Xid(79),
                                  .message = "XID 79: \"off\" the bus",
                                  .next_step = "reset",
                                  .blocks = true,
                                  .since = WallTime(1'700'000'000s) + 123ns,
                                  .count = 7},
                    .needs_reset = true},
                   {.condition = Problem("Xid61")}};
  record.faults[1].condition.target = {.gpu_instance = 2, .compute_instance = 0};
  record.problems[3] = Problem("TooHot");
  record.absent = true;
  record.awaits_reset = true;
  record.action_was_set = true;
  record.fabric_completed = true;
  record.last_fault = MonoTime(1234s);
  record.recovered = MonoTime(1000s);
  record.relapses = {MonoTime(1s), MonoTime(2s)};
  record.updated = MonoTime(1235s);
  return record;
}

SavedState State(std::string boot, GpuRecord record, MonoTime updated) {
  record.updated = updated;
  return {.boot_id = std::move(boot), .module = "m", .gpus = {{"GPU-a", std::move(record)}}};
}

const Fence kFence{.reason = "RMA 4711", .until = WallTime(2h), .changed = WallTime(1h)};

TEST(SavedStateTest, EverythingComesBack) {
  const SavedState state{.boot_id = "b",
                         .module = "7:9",
                         .gpus = {{"GPU-a", FullRecord()}, {"GPU-b", {}}},
                         .fences = {{"GPU-a", kFence}, {"GPU-b", {.lifted = true}}}};
  const auto text = doc::ToJson(ToDoc(state));
  const auto document = doc::ParseJson(text);
  ASSERT_THAT(document, IsOk());
  EXPECT_TRUE(FromDoc(*document) == state) << text;
}

TEST(FenceTest, HoldsUntilItsTimeOrUntilItIsLifted) {
  EXPECT_TRUE(kFence.holds(WallTime(1h)));
  EXPECT_FALSE(kFence.holds(WallTime(2h)));
  Fence lifted = kFence;
  lifted.lifted = true;
  EXPECT_FALSE(lifted.holds(WallTime(1h)));
}

TEST(MergeTest, TheLaterFenceCountsAlsoIfItIsLifted) {
  const SavedState fenced{.boot_id = "b", .module = "m", .fences = {{"GPU-a", kFence}}};
  SavedState lifted = fenced;
  lifted.fences["GPU-a"] = {.changed = WallTime(90min), .lifted = true};
  EXPECT_TRUE(Merge(lifted, fenced).fences.at("GPU-a").lifted);
  EXPECT_TRUE(Merge(fenced, lifted).fences.at("GPU-a").lifted);
}

TEST(SavedStateTest, ARecordThatIsNotAMapIsLeftOut) {
  const auto document = doc::ParseJson(R"({"boot":"b","gpus":{"GPU-a":3,"GPU-b":{}}})");
  ASSERT_THAT(document, IsOk());
  EXPECT_THAT(FromDoc(*document).gpus, ElementsAre(Key("GPU-b")));
}

TEST(MergeTest, TheLaterRecordOfEachGpuCounts) {
  const SavedState older = State("b", FullRecord(), MonoTime(1s));
  const SavedState newer = State("b", {}, MonoTime(2s));
  EXPECT_TRUE(Merge(older, newer).gpus.at("GPU-a").healthy());
  EXPECT_FALSE(Merge(newer, State("b", FullRecord(), MonoTime(3s))).gpus.at("GPU-a").healthy());
  EXPECT_TRUE(Merge(newer, older).gpus.at("GPU-a").healthy());
  SavedState other = newer;
  other.gpus = {{"GPU-b", FullRecord()}};
  EXPECT_THAT(Merge(older, other).gpus, ElementsAre(Key("GPU-a"), Key("GPU-b")));
}

TEST(MergeTest, RecordsOfAnotherBootAreDropped) {
  const SavedState ours{.boot_id = "now", .module = {}};
  EXPECT_THAT(Merge(State("before", FullRecord(), MonoTime(9s)), ours).gpus, IsEmpty());
}

TEST(SavedStateTest, AfterARebootOnlyTheFencesCount) {
  SavedState before = State("old", FullRecord(), MonoTime(9s));
  before.fences = {{"GPU-a", kFence}};
  EXPECT_TRUE(OfBoot(before, "old") == before);
  EXPECT_THAT(OfBoot(before, "new").gpus, IsEmpty());
  EXPECT_EQ(OfBoot(before, "new").fences, before.fences) << "only a person lifts a fence";
}

TEST(SavedStateTest, RecordsOfTheFirstReleasesKeepTheirNeedForAReset) {
  const std::pair<std::string, bool> rows[] = {
      {R"({"causes":[{"class":"fault","xid":61}]})", false},
      {R"({"causes":[{"class":"fault","xid":61}],"quarantined":true})", true},
      {R"({"causes":[{"class":"reset","xid":48}]})", true},
      {R"({"awaitsReset":true})", true}};
  for (const auto& [record, needs_reset] : rows) {
    const auto document = doc::ParseJson(R"({"gpus":{"GPU-a":)" + record + "}}");
    ASSERT_THAT(document, IsOk());
    const std::vector<Fault> faults = FromDoc(*document).gpus.at("GPU-a").faults;
    ASSERT_EQ(faults.size(), 1U) << record;
    EXPECT_TRUE(faults[0].condition.blocks) << record;
    EXPECT_EQ(faults[0].needs_reset, needs_reset) << record;
  }
}

}  // namespace
}  // namespace ndp::health
