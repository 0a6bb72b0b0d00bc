#include "kubectl/report_limits.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstddef>
#include <functional>
#include <string>
#include <vector>

namespace ndp::kubectl {
namespace {

using doc::MapOf;

doc::Value Copies(std::size_t count, const doc::Value& item = doc::Value::Map()) {
  return std::vector<doc::Value>(count, item);
}

doc::Value WithGpu(std::string_view key, doc::Value value) {
  return MapOf({{"gpus", Copies(1, MapOf({{"uuid", "GPU-0"}, {key, std::move(value)}}))}});
}

doc::Value WithConditionsOfGpu(doc::Value report, std::size_t count) {
  report.Set("conditions", Copies(count, MapOf({{"gpu", "GPU-0"}})));
  return report;
}

TEST(ReportLimits, EachLimitIsExactAndNamed) {
  const struct {
    std::size_t most;
    std::function<doc::Value(std::size_t)> report;
    const char* error;
  } rows[] = {
      {64, [](std::size_t n) { return MapOf({{"gpus", Copies(n)}}); }, "64 GPUs"},
      {128, [](std::size_t n) { return MapOf({{"resources", Copies(n)}}); }, "128 resources"},
      {2000, [](std::size_t n) { return MapOf({{"conditions", Copies(n)}}); }, "2000 conditions"},
      {64, [](std::size_t n) { return WithGpu("migDevices", Copies(n)); }, "64 MIG devices"},
      {2000, [](std::size_t n) { return WithGpu("pods", Copies(n, "p")); }, "2000 items"},
      {317, [](std::size_t n) { return WithGpu("pods", Copies(1, std::string(n, 'p'))); },
       "317 characters"},
      {100,
       [](std::size_t n) { return WithConditionsOfGpu(WithGpu("pods", Copies(2000, "p")), n); },
       "200000 pairs"},
      {100,
       [](std::size_t n) {
         const doc::Value mig = MapOf({{"pods", Copies(1000, "p")}});
         return WithConditionsOfGpu(WithGpu("migDevices", Copies(2, mig)), n);
       },
       "200000 pairs"}};
  for (const auto& [most, report, error] : rows) {
    SCOPED_TRACE(error);
    EXPECT_TRUE(CheckReportLimits(report(most)).ok());
    const Status past = CheckReportLimits(report(most + 1));
    ASSERT_FALSE(past.ok());
    EXPECT_THAT(past.error().message(), testing::HasSubstr(error));
  }
}

TEST(ReportLimits, TheSettingsAreNotLimited) {
  EXPECT_TRUE(CheckReportLimits(MapOf({{"settings", MapOf({{"gpus", Copies(3000)}})}})).ok());
}

}  // namespace
}  // namespace ndp::kubectl
