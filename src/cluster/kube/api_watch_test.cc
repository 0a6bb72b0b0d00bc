#include "kube/api_watch.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/fake_api_server.h"
#include "testing/manual_clock.h"
#include "testing/run_until.h"

namespace ndp::kube {
namespace {

using testing::AllOf;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::StartsWith;

std::string Event(std::string_view type, std::string_view name, int version) {
  return fmt::format(
      R"({{"type":"{}","object":{{"metadata":{{"name":"{}","resourceVersion":"{}"}}}}}})"
      "\n",
      type, name, version);
}

std::string Stream(std::string_view events, std::string_view end = "") {
  return fmt::format("{}{}{}", kStream, StreamPart(events), end);
}

class ApiWatchTest : public testing::Test {
 protected:
  ApiWatchTest() {
    server_.answer = [this](const std::string& request) {
      const bool is_watch = request.contains("watch=true");
      auto& answers = is_watch ? watches_ : lists_;
      if (answers.empty()) return is_watch ? std::string(kStream) : HttpAnswer(200, kList);
      std::string answer = answers.front();
      answers.erase(answers.begin());
      return answer;
    };
  }
  void Start(Duration longest_silence = std::chrono::hours(1)) {
    watch_ = std::make_unique<ApiWatch>(
        client_, "/api/v1/nodes?fieldSelector=metadata.name%3Dn1",
        [this](ApiWatch::Change change, const doc::Value& object) {
          told_.push_back((change == ApiWatch::Change::kSet ? "set " : "deleted ") +
                          object.Find("metadata")->TextAt("name"));
        },
        [this](const std::string& error) { told_.push_back("trouble: " + error); },
        longest_silence);
  }
  // Waits until the server has got so many requests, and says from which version on they are.
  std::vector<std::string> Versions(std::size_t count) {
    EXPECT_TRUE(RunUntil(*loop_, [&] { return server_.requests.size() >= count; }));
    std::vector<std::string> versions;
    for (const std::string& request : server_.requests) {
      const std::size_t begin = request.find("resourceVersion=") + 16;
      versions.push_back(request.substr(begin, request.find_first_of("& ", begin) - begin));
    }
    return versions;
  }
  bool Told(std::size_t count) {
    return RunUntil(*loop_, [&] { return told_.size() >= count; });
  }

  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  ManualClock clock_;
  FakeApiServer server_{*loop_, MakeCertificate()};
  ApiClient client_{*loop_, clock_, server_.access(), {.retry = std::chrono::milliseconds(1)}};
  static constexpr std::string_view kList =
      R"({"metadata":{"resourceVersion":"5"},"items":[{"metadata":{"name":"n1"}}]})";
  std::vector<std::string> lists_;    // answers; then kList
  std::vector<std::string> watches_;  // answers; then streams without events
  std::vector<std::string> told_;
  std::unique_ptr<ApiWatch> watch_;
};

TEST_F(ApiWatchTest, TellsWhatThereIsAndThenChangesAsTheyCome) {
  Start();
  EXPECT_THAT(Versions(2), ElementsAre("0", "5"));
  const std::string path = "GET /api/v1/nodes?fieldSelector=metadata.name%3Dn1&";
  EXPECT_THAT(server_.requests[0], AllOf(StartsWith(path + "resourceVersion=0 HTTP/1.1\r\n"),
                                         HasSubstr("as=PartialObjectMetadataList;")));
  EXPECT_THAT(server_.requests[1],
              AllOf(StartsWith(path + "watch=true&allowWatchBookmarks=true&"),
                    HasSubstr("&timeoutSeconds="), HasSubstr("as=PartialObjectMetadata;")));
  EXPECT_EQ(server_.connections, 1);
  const std::string first = Event("MODIFIED", "n1", 6);
  server_.Write(StreamPart(first.substr(0, 20)));
  server_.Write(StreamPart(first.substr(20) + Event("ADDED", "n2", 7)));
  EXPECT_TRUE(Told(3));
  server_.Write(StreamPart(Event("BOOKMARK", "", 8) + Event("DELETED", "n2", 9)));
  EXPECT_TRUE(Told(4));
  EXPECT_THAT(told_, ElementsAre("set n1", "set n1", "set n2", "deleted n2"));
}

TEST_F(ApiWatchTest, GoesOnWhereItWas) {
  const std::string half = Event("MODIFIED", "n1", 8).substr(0, 30);
  watches_ = {Stream(Event("MODIFIED", "n1", 6) + Event("BOOKMARK", "", 7) + half, kStreamEnd)};
  Start();
  EXPECT_THAT(Versions(3), ElementsAre("0", "5", "7"));
  server_.Close();
  EXPECT_THAT(Versions(4), ElementsAre("0", "5", "7", "7"));
  EXPECT_TRUE(Told(4));
  EXPECT_THAT(told_,
              ElementsAre("set n1", "set n1", HasSubstr("closed the connection"), "trouble: "));
}

TEST_F(ApiWatchTest, BeginsAgainIfTheServerHasForgottenTheVersion) {
  const std::string event = Event("MODIFIED", "n1", 6);
  const std::string gone = R"({"type":"ERROR","object":{"code":410,"message":"too old"}})"
                           "\n";
  watches_ = {Stream(event, kStreamEnd), HttpAnswer(410, "{}"), Stream(event + gone)};
  Start();
  EXPECT_THAT(Versions(7), ElementsAre("0", "5", "6", "6", "5", "6", "5"));
  EXPECT_THAT(told_, ElementsAre("set n1", "set n1", "set n1", "set n1", "set n1"));
  server_.Close();
  watches_ = {Stream(gone), Stream(gone)};
  EXPECT_TRUE(RunUntil(*loop_, [&] { return told_.back() == "trouble: too old"; }));
}

TEST_F(ApiWatchTest, ListsTheNewestIfTheServerDoesNotHaveTheVersion) {
  const std::string list = HttpAnswer(200, kList);
  lists_ = {list, HttpAnswer(410, "{}"), list,
            HttpAnswer(504, R"({"details":{"causes":[{"reason":"ResourceVersionTooLarge"}]}})")};
  watches_ = {HttpAnswer(410, "{}"), HttpAnswer(410, "{}")};
  Start();
  EXPECT_THAT(Versions(8), ElementsAre("0", "5", "5", "", "5", "5", "", "5"));
}

TEST_F(ApiWatchTest, ABusyServerGetsNoNewList) {
  watches_ = {HttpAnswer(429, "{}"), Stream(R"({"type":"ERROR","object":{"code":429}})"
                                            "\n")};
  Start();
  ASSERT_THAT(Versions(4), ElementsAre("0", "5", "5", "5"));
  EXPECT_THAT(server_.requests, testing::Contains(HasSubstr("watch=true")).Times(3));
}

TEST_F(ApiWatchTest, ReplacesASilentConnectionWithoutTrouble) {
  Start(std::chrono::milliseconds(20));
  ASSERT_TRUE(RunUntil(*loop_, [&] { return server_.connections >= 3; }));
  EXPECT_THAT(told_, testing::Each("set n1"));
}

TEST_F(ApiWatchTest, NoticesThatASilentServerWasRestoredFromABackup) {
  lists_ = {HttpAnswer(200, R"({"metadata":{"resourceVersion":"900"},"items":[]})"),
            HttpAnswer(504, R"({"details":{"causes":[{"reason":"ResourceVersionTooLarge"}]}})")};
  Start(std::chrono::milliseconds(20));
  EXPECT_THAT(Versions(5), ElementsAre("0", "900", "900", "", "5"));
  EXPECT_THAT(told_, ElementsAre("set n1"));
}

TEST_F(ApiWatchTest, ListsAgainIfTheWatchEndsAtOnceWithoutAnEvent) {
  watches_ = {std::string(kStream) + std::string(kStreamEnd)};
  Start();
  ASSERT_THAT(Versions(3), ElementsAre("0", "5", "5"));
  EXPECT_THAT(server_.requests[2], testing::Not(HasSubstr("watch=true")));
}

TEST_F(ApiWatchTest, ReadsAllPagesEvenAfterAnEmptyOne) {
  lists_ = {HttpAnswer(200, R"({"metadata":{"resourceVersion":"5","continue":"x"},"items":null})")};
  Start();
  ASSERT_TRUE(Told(1));
  EXPECT_THAT(server_.requests[1], HasSubstr("n1&continue=x HTTP"));
  EXPECT_THAT(told_, ElementsAre("set n1"));
}

TEST_F(ApiWatchTest, UnknownAndEmptyEventsAreNotChanges) {
  watches_ = {Stream(Event("NEW", "n2", 6) + R"({"type":"MODIFIED","object":{}})"
                                             "\n")};
  Start();
  EXPECT_TRUE(Told(4));
  EXPECT_THAT(told_, ElementsAre("set n1", HasSubstr("without a version"), "set n1", "trouble: "));
}

TEST_F(ApiWatchTest, TellsTroubleOnceAndItsEnd) {
  const std::string forbidden = HttpAnswer(403, R"({"message":"no"})");
  lists_ = {forbidden, forbidden, HttpAnswer(500, ""), HttpAnswer(200, "{}")};
  Start();
  EXPECT_TRUE(Told(5));
  EXPECT_THAT(told_, ElementsAre("trouble: 403 Reason: no", "trouble: 500 Reason: /api/v1/nodes",
                                 HasSubstr(" with a list"), "set n1", "trouble: "));
}

TEST_F(ApiWatchTest, NonsenseAndEndlessEventsAreTrouble) {
  watches_ = {Stream("nonsense\n"), std::string(kStream) + "7fffffff\r\n",
              std::string(kStream) + std::string(kStreamEnd)};
  Start();
  EXPECT_TRUE(Told(9));
  EXPECT_THAT(told_, ElementsAre("set n1", HasSubstr("is not an event"), "set n1",
                                 "trouble: ", HasSubstr("too long"), "trouble: ",
                                 HasSubstr("ends the watch at once"), "set n1", "trouble: "));
}

TEST_F(ApiWatchTest, MayBeDestroyedInItsOwnCallbacks) {
  int calls = 0;
  int last = 0;
  const auto count = [&](auto&&...) {
    if (++calls == last) watch_.reset();
  };
  const auto run = [&] {
    calls = 0;
    watch_ = std::make_unique<ApiWatch>(client_, "/api/v1/nodes", count, count);
    EXPECT_TRUE(RunUntil(*loop_, [&] { return !watch_ && server_.open_connections() == 0; }));
    EXPECT_EQ(calls, last);
  };
  for (last = 1; last <= 2; ++last) {  // in the list, and at an event
    watches_ = {Stream(Event("ADDED", "n1", 5) + Event("ADDED", "n2", 6))};
    run();
  }
  server_.StopListening();
  last = 1;
  run();
}

}  // namespace
}  // namespace ndp::kube
