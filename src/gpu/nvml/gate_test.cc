#include "nvml/gate.h"

#include <gtest/gtest.h>

#include <vector>

namespace ndp::nvml {
namespace {
using namespace std::chrono_literals;

TEST(CallHistoryTest, OnlyASlowFailureThatIsNewIsATimeout) {
  const EndedCall rows_work{"rows", kSuccess, 1ms};
  const EndedCall rows_time_out{"rows", kUnknown, 45s};
  const EndedCall power_is_slow{"power", kUnknown, 2s, Need::kOptional};
  const struct {
    const char* name;
    std::vector<EndedCall> before;
    EndedCall call;
    Timeout wanted;
  } cases[] = {
      {"it has worked", {rows_work}, rows_time_out, Timeout::kYes},
      {"the first call", {}, rows_time_out, Timeout::kYes},
      {"again", {rows_work, rows_time_out}, rows_time_out, Timeout::kYes},
      {"a full queue", {rows_work}, {"rows", kTimeout, 1s}, Timeout::kYes},
      {"a quick failure", {rows_work}, {"rows", kUnknown, 100ms}, Timeout::kNo},
      {"a slow success", {rows_work}, {"rows", kSuccess, 45s}, Timeout::kNo},
      {"a refusal that has waited", {}, {"rows", kNotSupported, 45s}, Timeout::kNo},
      {"a lost GPU", {rows_work}, {"rows", kGpuIsLost, 45s}, Timeout::kNo},
      {"it always fails", {{"rows", kUnknown, 1ms}}, rows_time_out, Timeout::kPerhaps},
      {"an optional value, at first", {}, power_is_slow, Timeout::kPerhaps},
      {"an optional value that has worked", {{"power"}}, power_is_slow, Timeout::kYes},
      {"it is always slow", {{"power", kSuccess, 1s}}, power_is_slow, Timeout::kPerhaps},
      {"a slow host",
       {{"a", kSuccess, 1s}, {"b", kSuccess, 1s}, {"c", kSuccess, 1s}},
       {"rows", kUnknown, 2s},
       Timeout::kNo},
      {"a host that was slow once",
       {rows_work, {"a", kSuccess, 45s}, {"b", kSuccess, 45s}, {"c", kSuccess, 45s}},
       rows_time_out,
       Timeout::kPerhaps},
      {"a timeout on a slow host",
       {{"a", kSuccess, 1s}, {"b", kSuccess, 1s}, {"c", kSuccess, 1s}},
       rows_time_out,
       Timeout::kYes},
      {"after two other GPUs",
       {rows_work, {"a", kSuccess, 45s}, {"b", kSuccess, 45s}},
       rows_time_out,
       Timeout::kYes},
  };
  for (const auto& each : cases) {
    CallHistory history;
    for (const EndedCall& call : each.before) history.Add(call);
    EXPECT_EQ(history.Add(each.call), each.wanted) << each.name;
  }
}

TEST(GatesTest, AGateKeepsItsFirstCauseUntilItIsOpened) {
  Gates gates;
  gates.Close("a", "first");
  gates.Close("a", "second");
  EXPECT_EQ(gates.Refusal("a").value_or(Failure()).Message(),
            "first: the GPU has not answered in time");
  EXPECT_FALSE(gates.Refusal("b"));
  EXPECT_TRUE(gates.Open("a"));
  EXPECT_FALSE(gates.any_closed());
}

}  // namespace
}  // namespace ndp::nvml
