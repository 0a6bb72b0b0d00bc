// The previous release may be on the other side of the socket.
#include "status/control_answers.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "doc/json.h"
#include "testing/result_matchers.h"

namespace ndp::status {
namespace {

template <typename T>
void ExpectOnTheWire(const T& answer, const std::string& line) {
  EXPECT_EQ(doc::ToJson(ReplyToJson(answer)), line);
  const auto read = AnswerOfReply(doc::ParseJson(line).value());
  ASSERT_THAT(read, IsOk());
  EXPECT_EQ(ReadAnswer<T>(*read), answer) << line;
}

TEST(ControlAnswersTest, FenceResumeAndRelease) {
  ExpectOnTheWire(GpusAnswer{{"GPU-a"}}, R"({"gpus":["GPU-a"],"ok":true})");
  ExpectOnTheWire(GpusAnswer(), R"({"gpus":[],"ok":true})");
  ExpectOnTheWire(ReleaseAnswer{.mps = true}, R"({"mps":true,"ok":true})");
  EXPECT_EQ(ReadAnswer<ReleaseAnswer>(doc::MapOf({{"gpus", doc::Value::List()}, {"mps", true}})),
            ReleaseAnswer{.mps = true});
}

TEST(ControlAnswersTest, AFenceThatShortensAnother) {
  ExpectOnTheWire(GpusAnswer{.gpus = {"GPU-a"},
                             .until = ParseWallTime("2026-01-02T03:10:00Z"),
                             .shortened = GpusAnswer::ReplacedFence{.reason = "RMA"}},
                  R"({"gpus":["GPU-a"],"until":"2026-01-02T03:10:00.000Z",)"
                  R"("shortened":{"reason":"RMA"},"ok":true})");
}

TEST(ControlAnswersTest, Reset) {
  const std::string start = R"({"gpu":"GPU-a","index":3,"losesMig":true,"restoresMig":false,)";
  const ResetAnswer taken{.gpu = "GPU-a", .index = 3, .loses_mig = true};
  ExpectOnTheWire(taken, start + R"("ok":true})");
  ResetAnswer plan = taken;
  plan.steps.emplace().emplace_back("wait");
  plan.obstacles.emplace();
  ExpectOnTheWire(plan, start + R"("steps":["wait"],"obstacles":[],"ok":true})");
  ResetAnswer progress = taken;
  progress.state = ResetAnswer::State::kNone;
  ExpectOnTheWire(progress, start + R"("state":"none","message":"","ok":true})");
}

// "none" would make `ndp reset` give up.
TEST(ControlAnswersTest, AResetStateOfANewerReleaseIsUnknown) {
  const auto answer =
      ReadAnswer<ResetAnswer>(doc::MapOf({{"state", "cooling"}, {"message", "soon"}, {"new", 1}}));
  EXPECT_EQ(answer, ResetAnswer{.message = "soon"});
}

TEST(ControlAnswersTest, ConfigDiff) {
  ExpectOnTheWire(ConfigDiff(), R"({"settings":{},"warnings":[],"ok":true})");
  ConfigDiff diff{.settings_from_pod = true, .blocks = true, .warnings = {"w"}};
  diff.mig.emplace().push_back({.index = 1, .gpu = "GPU-a", .plan = "p", .waits_for = "pod a/b"});
  diff.resources = {{.name = "a", .was = 8, .devices = 32, .replicas = 4, .pods = 2},
                    {.name = "b", .was = 1}};
  diff.settings.Set("mps-root", doc::MapOf({{"value", "/m"}, {"was", ""}}));
  ExpectOnTheWire(diff, R"({"settingsFromPod":true,)"
                        R"("mig":[{"index":1,"gpu":"GPU-a","plan":"p","waitsFor":"pod a/b"}],)"
                        R"("resources":[{"name":"a","was":8,"devices":32,"replicas":4,"pods":2},)"
                        R"({"name":"b","was":1,"devices":0,"pods":0}],"blocks":true,)"
                        R"("settings":{"mps-root":{"value":"/m","was":""}},)"
                        R"("warnings":["w"],"ok":true})");
}

TEST(ControlAnswersTest, ARefusalSaysWhetherToAskAgain) {
  const doc::Value later = ReplyToJson(Error(Code::kUnavailable, "not yet"));
  EXPECT_EQ(doc::ToJson(later), R"({"ok":false,"error":"not yet","retry":true})");
  EXPECT_THAT(AnswerOfReply(later), IsErrorThat(Code::kUnavailable, testing::StrEq("not yet")));
  const doc::Value never = ReplyToJson(Error(Code::kNotFound, "no GPU"));
  EXPECT_EQ(doc::ToJson(never), R"({"ok":false,"error":"no GPU"})");
  EXPECT_THAT(AnswerOfReply(never), IsErrorThat(Code::kInternal, testing::StrEq("no GPU")));
}

}  // namespace
}  // namespace ndp::status
