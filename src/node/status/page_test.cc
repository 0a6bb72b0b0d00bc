#include "status/page.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/test_report.h"

namespace ndp::status {
namespace {

using ::testing::AllOf;
using ::testing::HasSubstr;
using ::testing::Not;

std::string Page(std::string_view json) { return RenderPage(TestReport(json), "n0"); }

// tests/page looks at real pages in a browser.
TEST(PageTest, TheAnswerComesFirst) {
  EXPECT_THAT(
      Page(R"({"summary":"2 GPUs, 1 healthy, 1 free. GPU 1 needs a reset.",
                       "gpus":[{"index":0,"state":"available","availability":"all",
                                "occupancy":"free"},
                               {"index":1,"state":"needs a reset"}]})"),
      AllOf(HasSubstr("<title>2 GPUs, 1 healthy, 1 free. GPU 1 needs a reset.</title>"),
            HasSubstr("class=\"bad\">2 GPUs, 1 healthy, 1 free. <em>GPU 1 needs a reset.</em>")));
}

TEST(PageTest, GpusWithTheSameConditionShareABox) {
  const std::string page = Page(R"({"conditions":[
      {"index":0,"message":"too hot","blocks":true,"nextStep":"see `nvidia-smi`"},
      {"index":1,"message":"too hot","blocks":true,"nextStep":"see `nvidia-smi`"},
      {"message":"no driver","blocks":true,"remedy":"wait"}]})");
  EXPECT_THAT(page, AllOf(HasSubstr("GPUs 0, 1</strong> too hot"),
                          HasSubstr("<code>nvidia-smi</code><button class=\"copy\""),
                          HasSubstr("<p>no driver")));
}

TEST(PageTest, ACommandRunsWhereTheBrowserIs) {
  auto node = TestReport(R"({"conditions":[{"index":0,"blocks":true,"nextStep":"ndp reset 0"}]})");
  node.node_name = "n1";
  EXPECT_THAT(RenderPage(node, ""), HasSubstr("<code>ndp reset 0</code><button"));
  node.changed_settings.push_back({"node-name", "n1", ""});
  EXPECT_THAT(RenderPage(node, ""), HasSubstr("<code>kubectl ndp node n1 reset 0</code><button"));
}

TEST(PageTest, TheHeadlineHasOnlyTheWorstProblem) {
  report::NodeReport node{.node_name = "n1", .summary = "s"};
  for (unsigned i = 0; i < 16; ++i) {
    node.gpus.push_back({.index = i, .state = i < 3 ? GpuState::kFenced : GpuState::kNeedsReset});
  }
  EXPECT_THAT(RenderPage(node, ""),
              AllOf(HasSubstr("<title>n1: s<"), HasSubstr("<em>13 GPUs need a reset.</em></h1>"),
                    HasSubstr(">GPUs 0, 1, 2 are fenced.<")));
}

TEST(PageTest, MemoryIsShownByClaim) {
  EXPECT_THAT(
      Page(R"({"gpus":[{"memoryMiB":8192,"memoryShares":"enforced","claimMemory":[
                       {"claim":"ns/a","memoryMiB":4096},{"claim":"ns/b","memoryMiB":1024}]}]})"),
      AllOf(HasSubstr("<rect x=\"4096\" y=\"-1\" width=\"1024\""), HasSubstr("3 GiB unclaimed"),
            HasSubstr("ns/b</th><td class=\"n\">0</td><td class=\"n\">1 GiB<")));
}

TEST(PageTest, TheColourFitsTheAnswer) {
  const auto has = [](const std::string& tone) { return HasSubstr("polite\" class=\"" + tone); };
  const std::string works = R"({"resources":[{"healthy":1}],)";
  EXPECT_THAT(Page(works + R"("driver":{"platform":"tegra"}})"), has("good"));
  EXPECT_THAT(Page(works + R"("gpus":[{"state":"excluded"}]})"), has("good"));
  EXPECT_THAT(Page(works + R"("gpus":[{"state":"missing"}]})"), has("bad"));
  EXPECT_THAT(Page(works + R"("driver":{"releasedSince":"T"}})"), has("warn"));
  EXPECT_THAT(Page(R"({"gpus":[{"state":"waiting for the driver"}]})"), has("bad"));
}

TEST(PageTest, FaultsAreInTheOrderOfTheirGpusAndNameThem) {
  EXPECT_THAT(Page(R"({"conditions":[{"index":4,"message":"a"},{"index":3,"message":"b"},
                                     {"gpu":"GPU-gone","message":"c"}]})"),
              testing::ContainsRegex("GPU-gone<.*GPU 3<.*GPU 4<"));
}

TEST(PageTest, AnAvailableGpuIsFreeOrInUse) {
  const auto tile = [](report::Occupancy occupancy) {
    return RenderPage({.gpus = {{.state = GpuState::kAvailable, .occupancy = occupancy}}}, "");
  };
  EXPECT_THAT(tile(report::Occupancy::kFree), HasSubstr("\"state\">free<"));
  EXPECT_THAT(tile(report::Occupancy::kHeld), HasSubstr("\"state\">in use<"));
  EXPECT_THAT(tile(report::Occupancy::kUnknown),
              AllOf(Not(HasSubstr(">free<")), HasSubstr("not known")));
}

TEST(PageTest, TimesAreRelative) {
  EXPECT_THAT(Page(R"({"time":"2026-01-01T12:00:00.000Z","recentChanges":[
                       {"time":"2026-01-01T11:57:01.000Z","text":"a"},
                       {"time":"2025-12-30T12:00:00.000Z","text":"b"}]})"),
              AllOf(HasSubstr(">2 minutes ago<"), HasSubstr(">2 days ago<")));
}

TEST(PageTest, EveryTextIsEscaped) {
  const std::string bad = R"("<b>\"&'")";
  const std::string page =
      Page(R"({"summary":)" + bad + R"(,"gpus":[{"index":0,"name":)" + bad + R"(,"pods":[)" + bad +
           R"(]}],"conditions":[{"message":)" + bad + R"(}],"changedSettings":[{"value":)" + bad +
           R"(}],"recentChanges":[{"text":)" + bad + "}]}");
  EXPECT_THAT(page, AllOf(HasSubstr("&lt;b&gt;&quot;&amp;"), Not(HasSubstr("<b>\""))));
}

TEST(PageTest, NothingIsLoadedFromElsewhere) {
  EXPECT_THAT(Page("{}"), AllOf(Not(HasSubstr("https://")), Not(HasSubstr("src="))));
}

}  // namespace
}  // namespace ndp::status
