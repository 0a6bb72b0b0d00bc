#include "dra/mps_claims.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/text.h"
#include "dra/claims.h"
#include "dra/shares.h"
#include "testing/manual_clock.h"

namespace ndp::dra {
namespace {

// MPS shares GPUs 0 and 1 as "pair" and GPU 2 as "single". GPU 3 is whole, and GPU 4 time-sliced.
// A GPU's name is also its UUID.
class MpsClaimsTest : public ::testing::Test {
 protected:
  MpsClaimsTest() {
    using enum config::SharingStrategy;
    Offer({"pair", kMps, true}, "gpu-0 gpu-1");
    Offer({"single", kMps, false}, "gpu-2");
    Offer({"whole", kNone, false}, "gpu-3");
    Offer({"sliced", kTimeSlicing, false}, "gpu-4");
  }

  void Offer(resources::Resource resource, std::string_view gpus) {
    for (const std::string_view gpu : Split(gpus, ' ')) {
      resources::Device& device = resource.devices.emplace_back();
      device.uuid = device.gpu_uuid = gpu;
      if (resource.sharing != config::SharingStrategy::kNone) device.replicas = 4;
      if (resource.sharing == config::SharingStrategy::kMps) device.mps = {1000, 25};
    }
    offered_.resources.push_back(std::move(resource));
  }
  // "REQUEST:DEVICE ...". The request "admin" has adminAccess.
  static Claim Parse(std::string_view text) {
    Claim claim;
    for (const std::string_view word : Split(text, ' ')) {
      const auto parts = Split(word, ':');
      claim.devices.push_back({std::string(parts[0]), std::string(parts[1]),
                               std::string(WithoutReplica(parts[1])), parts[0] == "admin"});
    }
    return claim;
  }
  std::string Check(std::string_view text) const {
    Status status = CheckOneReplica(Parse(text), offered_);
    if (status.ok()) status = CheckMps(Parse(text), offered_, conditions_);
    if (status.ok()) return "starts";
    return (status.error().code() == Code::kUnavailable ? "waits: " : "refused: ") +
           status.error().message();
  }
  void Block(Target target, Reason::Id reason) {
    conditions_.Report(
        ConditionSource::kDevices,
        {{.target = std::move(target), .reason = reason, .message = "why", .blocks = true}});
  }
  cdi::Edits EditsOfFirst(std::string_view text) const {
    const Claim claim = Parse(text);
    return MpsEditsOf(claim, claim.devices[0], claim.devices[0].uuid, FindMpsGpus(offered_, "/r"));
  }

  resources::Resources offered_;
  ManualClock clock_;
  Conditions conditions_{clock_};
};

TEST_F(MpsClaimsTest, RefusesWhatOneDaemonCannotServe) {
  constexpr const char* kMixed = "refused: the MPS share gpu-0-share-0 is not supported beside";
  const std::pair<const char*, const char*> cases[] = {
      {"a:gpu-0-share-0", "starts"},
      {"a:gpu-0-share-0 b:gpu-1-share-0", "starts"},
      {"a:gpu-2-share-0 a:gpu-2-share-1", "starts"},
      {"a:gpu-4-share-0 a:gpu-4-share-1 a:gpu-3", "starts"},
      {"a:gpu-0-share-0 admin:gpu-3", "starts"},
      {"admin:gpu-0-share-0 admin:gpu-1 admin:gpu-2-share-0 admin:gpu-3", "starts"},
      {"container-0-request-0:gpu-0-share-0 container-1-request-0:gpu-3", "starts"},
      {"container-0-request-0:gpu-0-share-0 container-0-request-1:gpu-3", kMixed},
      {"a:gpu-3 a:gpu-0-share-0", kMixed},
      {"a:gpu-0-share-0 b:gpu-2-share-0", kMixed},
      {"a:gpu-0-share-0 b:gpu-4-share-0", kMixed},
      {"a:gpu-0-share-0 b:gpu-9", kMixed},
      {"a:gpu-0-share-0 a:gpu-0-share-1", "refused: maximum request size for MPS shares is 1"},
      {"a:gpu-0-share-0 a:gpu-1-share-0", "refused: maximum request size for MPS shares is 1"},
      {"a:gpu-0", "refused: it got gpu-0 before MPS"},
  };
  for (const auto& [claim, outcome] : cases) {
    EXPECT_THAT(Check(claim), ::testing::StartsWith(outcome)) << claim;
  }
}

TEST_F(MpsClaimsTest, WaitsOnlyForItsOwnDaemon) {
  Block({.resource = "pair"}, Reason::kMpsNotReady);
  EXPECT_EQ(Check("a:gpu-1-share-0"), "waits: gpu-1-share-0 waits for MPS: why");
  EXPECT_THAT(Check("a:gpu-1-share-0 b:gpu-0"), ::testing::StartsWith("refused"));
  for (const char* claim : {"a:gpu-2-share-0", "a:gpu-3", "a:gpu-9", "admin:gpu-1-share-0"}) {
    EXPECT_EQ(Check(claim), "starts") << claim;
  }
  Block({.gpu = "gpu-3"}, Reason::kHeldByPod);
  EXPECT_EQ(Check("a:gpu-3"), "waits: gpu-3 waits for MPS: why");
  Block({.resource = "whole", .gpu = "gpu-3"}, Reason::kHeldByPod);  // maybe by this very claim
  EXPECT_EQ(Check("a:gpu-3"), "starts");
  Block({.gpu = "gpu-4"}, Reason::kMpsUnsupported);
  EXPECT_EQ(Check("a:gpu-4-share-0"), "refused: MPS cannot serve gpu-4-share-0: why");
}

TEST_F(MpsClaimsTest, OnlyAShareThatKeepsItsPipeWhileItsGpuLeavesMpsNeedsNoCheck) {
  Claim claim = Parse("a:gpu-0-share-0 a:gpu-4-share-0");
  claim.uid = "ours";
  const auto checked = [&](const char* uid, const std::optional<std::string>& pipe) {
    const ledger::ClaimedDevice held[] = {
        {.claim = uid, .uuid = "gpu-0", .name = "gpu-0-share-0", .pipe = pipe},
        {.claim = uid, .uuid = "gpu-4", .name = "gpu-4-share-0", .pipe = pipe}};
    const Claim rest = WithoutLeavingShares(claim, offered_, conditions_, held);
    std::vector<std::string> uuids(rest.devices.size());
    std::ranges::transform(rest.devices, uuids.begin(), &ClaimDevice::uuid);
    return Join(uuids, " ");
  };
  EXPECT_EQ(checked("ours", "old"), "gpu-0 gpu-4");  // its daemon has ended
  Block({.resource = "sliced", .gpu = "gpu-4"}, Reason::kHeldByPod);
  EXPECT_EQ(checked("ours", "old"), "gpu-0 gpu-4");
  Block({.gpu = "gpu-4"}, Reason::kHeldByPod);
  EXPECT_EQ(checked("ours", "old"), "gpu-0");
  EXPECT_EQ(checked("other", "old"), "gpu-0 gpu-4");
  EXPECT_EQ(checked("ours", ""), "gpu-0 gpu-4");
  EXPECT_EQ(checked("ours", std::nullopt), "gpu-0 gpu-4");  // after a reboot
  offered_.resources.back().devices[0].share_limit_mib = 1000;
  EXPECT_EQ(checked("ours", "old"), "gpu-0 gpu-4");
  Block({.gpu = "gpu-0"}, Reason::kHeldByPod);
  EXPECT_EQ(checked("ours", "old"), "gpu-0 gpu-4");  // it moves to the daemon of "pair"
}

TEST_F(MpsClaimsTest, AShareWaitsForOtherClaimsThatKeepMpsFromItsGpu) {
  const ledger::ClaimedDevice sliced{
      .claim = "other", .uuid = "gpu-0", .kind = ledger::ClaimedDevice::Kind::kReplica, .pipe = ""};
  const struct {
    const char* wanted;
    ledger::ClaimedDevice held;
    bool starts;
    std::set<std::string> exclusive = {};
  } rows[] = {
      {"a:gpu-0-share-0", {.claim = "other", .uuid = "gpu-0", .pipe = ""}, false},
      {"a:gpu-0-share-0", sliced, true},
      {"a:gpu-0-share-0", sliced, true, {"gpu-1"}},
      {"a:gpu-0-share-0", sliced, false, {"gpu-0"}},
      {"a:gpu-0-share-0", {.claim = "other", .uuid = "gpu-0", .pipe = "pair"}, true},
      {"a:gpu-0-share-0", {.claim = "other", .uuid = "gpu-0"}, true},  // of an earlier boot
      {"a:gpu-0-share-0", {.claim = "other", .uuid = "gpu-1", .pipe = ""}, true},
      {"a:gpu-0-share-0", {.claim = "ours", .uuid = "gpu-0", .pipe = ""}, true},
      {"admin:gpu-0-share-0", {.claim = "other", .uuid = "gpu-0", .pipe = ""}, true},
      {"a:gpu-4-share-0", {.claim = "other", .uuid = "gpu-4", .pipe = ""}, true},
  };
  for (int number = 0; const auto& row : rows) {
    Claim claim = Parse(row.wanted);
    claim.uid = "ours";
    EXPECT_EQ(CheckMpsNeighbors(claim, offered_, {&row.held, 1}, row.exclusive).ok(), row.starts)
        << "row " << number;
    ++number;
  }
}

TEST_F(MpsClaimsTest, OnlySharesGetThePipe) {
  const cdi::Edits edits = EditsOfFirst("a:gpu-1-share-3");
  EXPECT_THAT(edits.env, ::testing::ElementsAre("CUDA_MPS_PIPE_DIRECTORY=/mps/pair/pipe"));
  EXPECT_EQ(edits.mounts, (std::vector<cdi::Mount>{{"/r/pair/pipe", "/mps/pair/pipe", false},
                                                   {"/r/shm", "/dev/shm", true}}));
  for (const char* claim : {"a:gpu-0", "a:gpu-3", "a:gpu-4-share-0", "admin:gpu-0-share-0"}) {
    EXPECT_TRUE(EditsOfFirst(claim).empty()) << claim;
  }
}

TEST_F(MpsClaimsTest, TheSharesOfARequestAddUp) {
  EXPECT_THAT(EditsOfFirst("a:gpu-2-share-0 a:gpu-2-share-1 b:gpu-2-share-2").env,
              ::testing::ElementsAre("CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=50",
                                     "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=2000M",
                                     "CUDA_MPS_PIPE_DIRECTORY=/mps/single/pipe"));
}

TEST(ChooseKeptEdits, FollowsTheGivenPipeAndTheConfiguration) {
  using enum GivenPipe;
  using enum mps::DaemonReadiness;
  constexpr KeptEdits kAsNew{}, kMps{.mps = true}, kLimit{.limit = true}, kBoth{true, true};
  const struct {
    GivenPipe given;
    KeptEdits time_sliced, no_daemon, default_mode, exclusive_mode;
  } rows[] = {
      {kNone, kMps, kBoth, kBoth, kAsNew},
      {kLost, kMps, kBoth, kAsNew, kAsNew},
      {kOfLeavingDaemon, kBoth, kBoth, kBoth, kBoth},
      {kOther, kAsNew, kLimit, kLimit, kLimit},
  };
  for (const auto& row : rows) {
    SCOPED_TRACE(static_cast<int>(row.given));
    EXPECT_EQ(ChooseKeptEdits(row.given, kNotReady, true), row.time_sliced);
    EXPECT_EQ(ChooseKeptEdits(row.given, kNotReady, false), row.no_daemon);
    EXPECT_EQ(ChooseKeptEdits(row.given, kDefaultMode, false), row.default_mode);
    EXPECT_EQ(ChooseKeptEdits(row.given, kExclusiveMode, false), row.exclusive_mode);
  }
}

}  // namespace
}  // namespace ndp::dra
