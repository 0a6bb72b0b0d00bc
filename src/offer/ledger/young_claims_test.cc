#include "ledger/young_claims.h"

#include <gtest/gtest.h>

#include <chrono>
#include <optional>
#include <tuple>
#include <vector>

namespace ndp::ledger {
namespace {

TEST(YoungClaimsTest, OnlyADeviceWhoseClaimsAreAllYoungIsExempt) {
  using std::chrono::seconds;
  using enum ClaimedDevice::Kind;
  const WallTime at = WallTime() + std::chrono::days(1);
  const auto fault = [](const Reason& reason, WallTime since) {
    return Condition{.target = {.gpu = "GPU-0"},
                     .reason = reason,
                     .blocks = true,
                     .remedy = Remedy::kReset,
                     .since = since};
  };
  const SystemClock clock;
  Conditions conditions(clock, /*logs=*/false);
  conditions.Report(ConditionSource::kGpu,
                    {fault(Reason::kRecoveryAction, at + seconds(900)), fault(Reason::Xid(120), at),
                     fault(Reason::kTooHot, at - seconds(900))});
  const auto claim = [at](const char* name, std::optional<int> age,
                          ClaimedDevice::Kind kind = kMemory, const char* uuid = "GPU-0") {
    ClaimedDevice held{.uuid = uuid, .kind = kind, .name = name};
    if (age) held.prepared_at = at - seconds(*age);
    return held;
  };
  const std::tuple<const char*, std::vector<ClaimedDevice>, std::set<std::string>> cases[] = {
      {"no claim", {}, {}},
      {"young", {claim("a", 599)}, {"a"}},
      {"old", {claim("a", 600)}, {}},
      {"unknown", {claim("a", std::nullopt)}, {}},
      {"prepared after the fault", {claim("a", -5)}, {"a"}},
      {"one device", {claim("a", 600), claim("a", 1)}, {}},
      {"two replicas", {claim("a", 600), claim("b", 1)}, {"b"}},
      {"old monitor", {claim("a", 600, kAdmin), claim("a", 1)}, {"a"}},
      {"only a monitor", {claim("a", 1, kAdmin)}, {}},
      {"another GPU", {claim("a", 1, kWhole, "GPU-1")}, {}},
  };
  for (const auto& [name, claims, exempt] : cases) {
    const Ledger ledger{.claims = claims};
    EXPECT_EQ(DevicesOfYoungClaims(ledger, conditions, {.evict = true}), exempt) << name;
    const config::Dra any_age{.evict = true, .evict_min_age = seconds(0)};
    EXPECT_TRUE(DevicesOfYoungClaims(ledger, conditions, any_age).empty()) << name;
    EXPECT_TRUE(DevicesOfYoungClaims(ledger, conditions, {.evict_min_age = seconds(600)}).empty())
        << name;
  }
}

TEST(YoungClaimsTest, APodIsReportedAsExemptOnlyIfNoneOfItsClaimsEvictsIt) {
  const SystemClock clock;
  const WallTime at = WallTime() + std::chrono::days(1);
  const Condition broken{.target = {.gpu = "GPU-0"},
                         .reason = Reason::Xid(120),
                         .blocks = true,
                         .remedy = Remedy::kReset,
                         .since = at};
  Conditions conditions(clock, /*logs=*/false);
  conditions.Report(ConditionSource::kGpu, {broken});
  const Ledger ledger{
      .claims = {{.uuid = "GPU-0", .pods = {"young", "both"}, .name = "a", .prepared_at = at},
                 {.uuid = "GPU-0", .pods = {"old", "both"}, .name = "b"},
                 {.uuid = "GPU-1", .pods = {"young"}, .name = "healthy"}}};
  report::NodeReport node;
  node.conditions = {{broken}, {{.target = broken.target, .reason = Reason::kTooHot}}};
  for (report::ConditionReport& each : node.conditions) each.pods = {"young", "both", "old", "new"};
  DescribeYoungPods(ledger, conditions, {.evict = true, .evict_min_age = std::chrono::minutes(10)},
                    node);
  EXPECT_EQ(node.conditions[0].young_pods, std::vector<std::string>{"young"});
  EXPECT_TRUE(node.conditions[1].young_pods.empty());
}

}  // namespace
}  // namespace ndp::ledger
