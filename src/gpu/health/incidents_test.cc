#include "health/incidents.h"

#include <gtest/gtest.h>

namespace ndp::health {
namespace {

WallTime Minute(int minute) {
  return WallTime(std::chrono::days(20000)) + std::chrono::minutes(minute);
}

Condition FaultAt(const std::string& gpu, const Reason& reason, int minute,
                  Remedy remedy = Remedy::kReset) {
  return {.target = {.gpu = gpu},
          .reason = reason,
          .blocks = true,
          .remedy = remedy,
          .since = Minute(minute)};
}

Incident Open(int minute, const std::string& boot = "1") {
  return {.boot_id = boot, .began = Minute(minute), .reasons = {"Xid48"}};
}

Incident Ended(int minute, bool Incident::* flag = nullptr) {
  Incident incident = Open(minute);
  incident.ended = Minute(minute + 2);
  if (flag != nullptr) incident.*flag = true;
  return incident;
}

TEST(IncidentsTest, WhichFaultsCount) {
  const Reason xid = Reason::Xid(48);
  Condition warning = FaultAt("a", Reason::kRowRemapPending, 0);
  warning.blocks = false;
  Condition of_unknown_boot = FaultAt("a", xid, 0);
  of_unknown_boot.boot_unknown = true;
  const struct {
    const char* name;
    std::vector<Condition> conditions;
    std::size_t counted;
  } rows[] = {
      {"reset", {FaultAt("a", xid, 0)}, 1},
      {"reboot", {FaultAt("a", Reason::kGpuLost, 0, Remedy::kReboot)}, 1},
      {"several XIDs", {FaultAt("a", xid, 0), FaultAt("a", Reason::Xid(95), 9)}, 1},
      {"ends by itself", {FaultAt("a", Reason::Xid(61), 0, Remedy::kWait)}, 0},
      {"warning", {warning}, 0},
      {"missing", {FaultAt("a", Reason::kGpuMissing, 0, Remedy::kReboot)}, 0},
      {"unreadable", {FaultAt("a", Reason::kGpuUnreadable, 0, Remedy::kReboot)}, 0},
      {"perhaps of an earlier boot", {of_unknown_boot}, 0},
      {"queries", {FaultAt("a", Reason::kDriverError, 0, Remedy::kNone)}, 0},
      {"stall", {FaultAt("a", Reason::kGpuHangs, 0, Remedy::kNone)}, 0},
      {"another GPU has it", {FaultAt("a", xid, 9), FaultAt("b", xid, 0)}, 0},
      {"it gets it at the next poll", {FaultAt("a", xid, 0), FaultAt("b", xid, 1)}, 0},
      {"it gets it much later", {FaultAt("a", xid, 0), FaultAt("b", xid, 9)}, 1},
      {"one reason is its own",
       {FaultAt("a", xid, 0), FaultAt("a", Reason::kRecoveryAction, 0),
        FaultAt("b", Reason::kRecoveryAction, 0)},
       1},
  };
  for (const auto& row : rows) {
    EXPECT_EQ(CountedIncidents(OpenIncidents(row.conditions, "1"), "a", Minute(10)).size(),
              row.counted)
        << row.name;
  }
}

TEST(IncidentsTest, CopiesAreMergedInAnyOrder) {
  const struct {
    const char* name;
    std::vector<Incident> one, other;
    std::size_t counted;
  } rows[] = {
      {"two instances see it", {Open(0)}, {Open(7)}, 1},
      {"one has not seen its end", {Ended(0)}, {Open(1)}, 1},
      {"nor the next one", {Ended(0), Open(5)}, {Open(0)}, 2},
      {"after a reboot", {Open(0)}, {Open(5, "2")}, 2},
      {"forgotten", {Ended(0, &Incident::forgotten)}, {Open(0)}, 0},
      {"too old", {Ended(-30 * 24 * 60)}, {Ended(-29 * 24 * 60)}, 1},
      {"of a wrong clock", {Ended(99 * 24 * 60)}, {}, 0},
  };
  for (const auto& row : rows) {
    const Incidents merged = MergeIncidents({{"a", row.one}}, {{"a", row.other}}, Minute(10));
    EXPECT_EQ(CountedIncidents(merged, "a", Minute(10)).size(), row.counted) << row.name;
    EXPECT_EQ(merged, MergeIncidents({{"a", row.other}}, {{"a", row.one}}, Minute(10))) << row.name;
    EXPECT_EQ(merged, IncidentsFromDoc(IncidentsToDoc(merged))) << row.name;
  }
}

TEST(IncidentsTest, TheNewestStayWithinTheLimits) {
  Incidents many;
  for (int gpu = 0; gpu < 100; ++gpu) {
    for (int i = 0; i < 20; ++i) many[std::to_string(gpu)].push_back(Ended(gpu + 5 * i));
  }
  const Incidents kept = MergeIncidents({}, many, Minute(999));
  EXPECT_EQ(kept.size(), kMostFailedGpus);
  EXPECT_EQ(kept.at("99").size(), kMostIncidents);
  EXPECT_EQ(kept.at("99").back(), many.at("99").back());
}

TEST(IncidentsTest, AtMostOneGpuIsBlocked) {
  using config::Reaction;
  const std::vector<Incident> twice = {Ended(0), Ended(10)};
  const std::vector<Incident> later = {Ended(5), Ended(15), Ended(20)};
  const Incident lifted = Ended(10, &Incident::lifted);
  const struct {
    Incidents incidents;
    Reaction reaction;
    const char* said;
  } rows[] = {
      {{{"a", {Ended(0)}}}, Reaction::kBlock, ""},
      {{{"a", twice}}, Reaction::kIgnore, ""},
      {{{"a", twice}}, Reaction::kWarn, "a warns;"},
      {{{"a", later}, {"b", twice}}, Reaction::kBlock, "a warns;b blocks;"},
      {{{"a", later}, {"removed", twice}}, Reaction::kBlock, "a blocks;"},
      {{{"a", {Ended(0), lifted}}}, Reaction::kBlock, "a warns;"},
      {{{"a", {Ended(0), lifted, Open(20)}}}, Reaction::kBlock, "a blocks;"},
  };
  for (const auto& row : rows) {
    std::string said;
    for (const Condition& each :
         RepeatedFaults(row.incidents, {"a", "b"}, row.reaction, Minute(30)))
      said += each.target.gpu + (each.blocks ? " blocks;" : " warns;");
    EXPECT_EQ(said, row.said);
  }
}

TEST(IncidentsTest, TheOnlyGpuIsNeverBlocked) {
  const Incidents twice = {{"a", {Ended(0), Ended(10)}}};
  EXPECT_FALSE(RepeatedFaults(twice, {"a"}, config::Reaction::kBlock, Minute(30)).at(0).blocks);
}

TEST(IncidentsTest, FaultsOfTheNodeDoNotPushOutThoseOfTheGpu) {
  std::vector<Incident> all = {Ended(0)};
  for (int i = 1; i < 20; ++i) all.emplace_back(Ended(5 * i)).shared = {"Xid48"};
  const Incidents kept = MergeIncidents({}, {{"a", all}}, Minute(999));
  EXPECT_EQ(CountedIncidents(kept, "a", Minute(999)).size(), 1U);
}

TEST(IncidentsTest, ACopyThatWasNotClearedDoesNotBlockTheGpuAgain) {
  const Incidents cleared = {{"a", {Ended(1, &Incident::lifted)}}};
  EXPECT_TRUE(MergeIncidents({{"a", {Open(0)}}}, cleared, Minute(10)).at("a").at(0).lifted);
}

}  // namespace
}  // namespace ndp::health
