#include "dra/shares.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "doc/json.h"
#include "dra/claims.h"
#include "dra/devices.h"
#include "dra/retained_devices.h"
#include "ledger/describe.h"
#include "resources/build.h"
#include "testing/manual_clock.h"
#include "testing/test_machine.h"

namespace ndp::dra {
namespace {

// GPUs 0 and 1 with 1000 MiB and a few bytes, and GPU 2 with one MIG device.
class SharesTest : public ::testing::Test {
 protected:
  using Texts = std::vector<std::string>;

  SharesTest() {
    settings_.common.mig_strategy = config::MigStrategy::kMixed;
    settings_.dra.memory_shares = true;
    machine_.gpus.push_back(TestMigGpu(2, {"3g.20gb"}));
    for (inventory::Gpu& gpu : machine_.gpus) gpu.memory_bytes = (1000U << 20) + 4096;
  }

  void Slice(int replicas) {
    settings_.sharing.strategy = config::SharingStrategy::kTimeSlicing;
    settings_.sharing.resources = {
        {.name = "nvidia.com/gpu", .offered_as = "nvidia.com/gpu.shared", .replicas = replicas}};
  }
  resources::Inputs In() {
    resources_ = resources::Build(settings_, machine_, {}).value();
    return {settings_, std::make_shared<inventory::MachineState>(machine_), pods_, resources_,
            conditions_};
  }
  DeviceNames Names() const { return NameDevices(machine_, NumberGpus(machine_, {})); }
  Shares Plan(bool server_drops = false) {
    warnings_.clear();
    return PlanShares(In(), server_drops, warnings_);
  }
  std::vector<doc::Value> Devices() {
    const SliceOptions options{
        .resource_names = true, .shares = Plan(), .enforced = {machine_.gpus[0].uuid}};
    return SliceDevices(In(), Names(), options);
  }
  Texts Listed() {
    Texts names;
    for (const doc::Value& device : Devices()) names.push_back(device.TextAt("name"));
    return names;
  }

  // As Prepare does. Each device is "gpu-0", or "gpu-0 10Mi" for a share of memory.
  std::string Add(const std::string& uid, const Texts& devices) {
    report::DraAnswer answer{.uid = uid};
    for (const std::string& text : devices) {
      const std::size_t space = text.find(' ');
      answer.results.push_back({.request = "gpu", .pool = "n1", .device = text.substr(0, space)});
      if (space == std::string::npos) continue;
      answer.results.back().share_id = "5f3a";
      answer.results.back().consumed_capacity = {{"memory", text.substr(space + 1)}};
    }
    auto claim = CheckAnswer({"ns", uid, uid}, answer, "n1", false);
    if (!claim.ok()) return claim.error().message();
    for (ClaimDevice& device : claim->devices) device.uuid = UuidOf(Names(), device.name);
    Status added = CheckStart(*claim, !Has(state_, *claim), Ledger(), conditions_);
    if (added.ok() && !Has(state_, *claim)) added = CheckOneReplica(*claim, resources_);
    if (added.ok()) added = AddClaim(*claim, machine_, state_, settings_);
    return added.ok() ? "ok" : added.error().message();
  }
  ledger::Ledger Ledger() {
    std::vector<ledger::ClaimedDevice> held;
    for (const Claim& claim : state_.claims) {
      for (const ClaimDevice& device : claim.devices) {
        held.push_back({claim.uid,
                        UuidOf(Names(), device.name),
                        {},
                        KindOf(claim, device),
                        device.memory_mib});
      }
    }
    return ledger::BuildLedger(In(), true, held);
  }
  Texts Blocked(bool uses_dra = true) {
    const ledger::Ledger ledger = Ledger();
    const Shares shares = Plan();
    Texts gpus;
    for (const Condition& each : FindHeldDevices(In(), ledger.claims, uses_dra, shares)) {
      gpus.push_back(each.target.gpu);
    }
    return gpus;
  }

  config::Settings settings_;
  inventory::MachineState machine_ = TestGpus(2);
  resources::PodDevices pods_;
  resources::Resources resources_;
  ManualClock clock_;
  Conditions conditions_{clock_};
  std::vector<Condition> warnings_;
  State state_{.open = true};
};

TEST_F(SharesTest, OnlyWholeGpusAreSharedByMemory) {
  const auto devices = Devices();
  EXPECT_EQ(doc::ToJson(devices.at(0).At("capacity").At("memory")),
            R"({"value":"1000Mi","requestPolicy":{"default":"1000Mi",)"
            R"("validRange":{"min":"1Mi","max":"1000Mi","step":"1Mi"}}})");
  EXPECT_EQ(devices.at(0).At("allowMultipleAllocations"), doc::Value(true));
  EXPECT_EQ(devices.at(0).At("attributes").At("memoryEnforced").At("bool"), doc::Value(true));
  EXPECT_EQ(devices.at(1).At("attributes").At("memoryEnforced").At("bool"), doc::Value(false));
  EXPECT_EQ(devices.at(2).Find("allowMultipleAllocations"), nullptr);
  EXPECT_EQ(devices.at(2).At("attributes").Find("memoryEnforced"), nullptr);

  EXPECT_TRUE(Plan(/*server_drops=*/true).by_memory.empty());
  EXPECT_EQ(warnings_.at(0).reason, Reason::kNoMemoryShares);
  machine_.gpus[0].compute_mode = 3;
  EXPECT_THAT(Plan().by_memory, testing::ElementsAre("GPU-1"));
  EXPECT_EQ(warnings_.at(0).target.gpu, "GPU-0");
  machine_.gpus[1].memory_bytes.reset();
  EXPECT_TRUE(Plan().by_memory.empty());
}

// Otherwise each pod with two containers on one claim would break up another whole GPU.
TEST_F(SharesTest, AReusedShareDoesNotMoveItsGpuInTheList) {
  const Texts before = Listed();
  conditions_.Report(ConditionSource::kDra,
                     {{.target = {.gpu = "GPU-0"}, .reason = Reason::kMemoryShareReused}});
  EXPECT_EQ(Listed(), before);
}

TEST_F(SharesTest, TheSumNeverExceedsTheGpu) {
  EXPECT_EQ(Add("a", {"gpu-0 500Mi", "gpu-0 100Mi", "gpu-1 1Mi"}), "ok");
  EXPECT_EQ(state_.claims[0].EntryOf(1), "gpu-0.1");
  EXPECT_EQ(state_.claims[0].EntryOf(2), "gpu-1");
  EXPECT_EQ(Add("b", {"gpu-0 200Mi", "gpu-0 201Mi"}),
            "it needs 401 MiB of gpu-0, and other claims still hold 600 of its 1000");
  EXPECT_THAT(Add("b", {"gpu-0 1Gi"}), testing::HasSubstr("which has only 1000; delete the pod"));
  EXPECT_EQ(Add("b", {"gpu-0"}), "the claim a still holds gpu-0");
  EXPECT_EQ(Add("b", {"gpu-0 400Mi"}), "ok");
  // A claim that the node has cannot grow.
  EXPECT_THAT(Add("b", {"gpu-0 400Mi", "gpu-0 400Mi"}), testing::HasSubstr("it needs 800 MiB"));
  EXPECT_EQ(Add("b", {"gpu-0"}), "the claim a still holds gpu-0");
  EXPECT_EQ(StateFromJson(ToJson(state_)).value_or({}), state_);

  const report::GpuReport gpu = ledger::Describe(Ledger(), conditions_, {{"a", "ns/a"}}).gpus[0];
  EXPECT_THAT(gpu.claim_memory, testing::ElementsAre(testing::FieldsAre("ns/a", 600U, Texts()),
                                                     testing::FieldsAre("b", 400U, Texts())));

  machine_.gpus[0].memory_bytes = 990U << 20;
  EXPECT_EQ(Add("b", {"gpu-0 400Mi"}), "ok");
  state_.Remove("a");
  EXPECT_EQ(Add("whole", {"gpu-1"}), "ok");
  EXPECT_EQ(Add("c", {"gpu-1 1Mi"}), "the claim whole still holds gpu-1");
}

TEST_F(SharesTest, AnAmountIsAPositiveQuantity) {
  for (const char* good :
       {"2Mi", "2048Ki", "2097152", "2M", "2000k", "2e6", "1048577", "1.5Mi", "+2Mi"}) {
    EXPECT_EQ(Add("a", {std::string("gpu-0 ") + good}), "ok");
    EXPECT_EQ(state_.claims.at(0).MemoryOf("gpu-0"), 2U) << good;
  }
  for (const char* bad : {"", "0", "0Gi", "-1Gi", "Gi", "1ki", "1Gib", "1e", "1e99999999999",
                          "16Ei", "17179869184Gi", "18446744073709551617"}) {
    EXPECT_THAT(Add("b", {std::string("gpu-1 ") + bad}), testing::HasSubstr("expected e.g. 10Gi"))
        << bad;
  }
  for (const std::string& device : {Listed().at(2), std::string("gpu-1-share-0")}) {
    EXPECT_THAT(Add("b", {device + " 1Mi"}), testing::HasSubstr("only whole GPUs"));
  }
  report::DraResult result{.device = "gpu-0", .share_id = "5f3a"};
  EXPECT_FALSE(MemoryOfShare(result).ok());
  result.consumed_capacity = {{"memory", "1Gi"}, {"shares", "1"}};
  EXPECT_FALSE(MemoryOfShare(result).ok());
  result.admin_access = true;
  EXPECT_EQ(MemoryOfShare(result).value_or(1), 0U);
  result.share_id = "../x";
  EXPECT_FALSE(MemoryOfShare(result).ok());
}

TEST_F(SharesTest, AGpuWaitsForHoldersFromAnotherWayOfSharing) {
  EXPECT_EQ(Add("part", {"gpu-0 1Mi"}), "ok");
  EXPECT_EQ(Add("next", {"gpu-0 1Mi"}), "ok");
  EXPECT_EQ(Add("whole", {"gpu-1"}), "ok");
  EXPECT_EQ(Blocked(), Texts());
  settings_.dra.memory_shares = false;
  EXPECT_EQ(Blocked(), Texts{"GPU-0"});
  EXPECT_EQ(Add("part", {"gpu-0 1Mi"}), "ok");
  EXPECT_THAT(Add("late", {"gpu-0 1Mi"}), testing::HasSubstr("dra.memoryShares is off"));

  Slice(2);
  EXPECT_EQ(Blocked(), (Texts{"GPU-0", "GPU-1"}));
  EXPECT_EQ(Add("r", {"gpu-0-share-0"}), "the claim part still holds gpu-0-share-0");
  EXPECT_EQ(Add("r", {"gpu-1-share-0"}), "the claim whole still holds gpu-1-share-0");
  state_.claims.clear();
  EXPECT_EQ(Add("r", {"gpu-1-share-0"}), "ok");
  EXPECT_EQ(Blocked(), Texts());
  EXPECT_EQ(Blocked(/*uses_dra=*/false), Texts{"GPU-1"});
  settings_.sharing = {};
  EXPECT_EQ(Blocked(), Texts{"GPU-1"});
  EXPECT_EQ(Add("r", {"gpu-1-share-0"}), "ok");
  EXPECT_EQ(Add("whole", {"gpu-1"}), "the claim r still holds gpu-1");
}

TEST_F(SharesTest, SharesOfAnotherDriverBlockTheirGpuUntilTheirAmountsAreKnown) {
  Claim found;
  found.devices = {{.name = "gpu-0"}};
  for (const char* uid : {"a", "b"}) state_.claims.emplace_back(found).uid = uid;
  EXPECT_EQ(Blocked(), Texts{"GPU-0"});
  EXPECT_EQ(Add("c", {"gpu-0 1Mi"}), "the claim a still holds gpu-0");
  EXPECT_EQ(Add("a", {"gpu-0 400Mi"}), "ok");
  EXPECT_EQ(Add("b", {"gpu-0 400Mi"}), "ok");
  EXPECT_EQ(Blocked(), Texts());
}

TEST_F(SharesTest, ReplicasTakeTurnsInTheListAndHaveTheTaintsOfTheirGpu) {
  Slice(2);
  settings_.sharing.resources[0].memory_limit = 300U << 20;
  conditions_.Report(ConditionSource::kFence,
                     {{.target = {.gpu = "GPU-1"}, .reason = Reason::kFenced, .blocks = true}});
  const std::string mig = Listed().at(2);
  EXPECT_EQ(Listed(),
            (Texts{"gpu-0-share-0", "gpu-1-share-0", mig, "gpu-0-share-1", "gpu-1-share-1"}));
  for (const doc::Value& device : Devices()) {
    const std::string name = device.TextAt("name");
    EXPECT_EQ(device.Find("taints") != nullptr, name.starts_with("gpu-1")) << name;
    EXPECT_EQ(device.Find("allowMultipleAllocations"), nullptr);
    if (name == mig) continue;
    EXPECT_EQ(device.At("attributes").At("resourceName").TextAt("string"), "nvidia.com/gpu.shared");
    EXPECT_EQ(device.At("capacity").At("memory").TextAt("value"), "300Mi");
  }
  settings_.plugin.shared_devices_allocation_policy = config::AllocationPolicy::kPacked;
  EXPECT_EQ(Listed(),
            (Texts{"gpu-0-share-0", "gpu-0-share-1", "gpu-1-share-0", "gpu-1-share-1", mig}));

  Slice(5000);
  EXPECT_EQ(Listed().size(), 1023U);
  EXPECT_THAT(warnings_.at(0).message, testing::HasSubstr("511 replicas instead of 5000"));
}

TEST_F(SharesTest, EachReplicaHasOneClaim) {
  EXPECT_THAT(Add("a", {"gpu-0-share-0"}), testing::HasSubstr("does not advertise gpu-0-share-0"));
  Slice(3);
  EXPECT_EQ(Add("a", {"gpu-0-share-0", "gpu-0-share-1"}), "ok");
  EXPECT_EQ(Ledger().gpus[0].in_use, 2);
  EXPECT_EQ(Add("b", {"gpu-0-share-1"}), "the claim a still holds gpu-0-share-1");
  EXPECT_EQ(Add("b", {"gpu-0-share-2", "gpu-0-share-2"}), "it has gpu-0-share-2 twice");
  EXPECT_THAT(Add("b", {"gpu-0-share-01"}), testing::HasSubstr("does not have"));
  EXPECT_THAT(Add("b", {"gpu-0-share-3"}), testing::HasSubstr("does not advertise"));
  settings_.sharing.fail_requests_greater_than_one = true;
  EXPECT_THAT(Add("b", {"gpu-0-share-2", "gpu-1-share-0"}),
              testing::HasSubstr("found 2 (failRequestsGreaterThanOne)"));
  EXPECT_EQ(Add("a", {"gpu-0-share-0", "gpu-0-share-1"}), "ok");
  EXPECT_EQ(Add("b", {"gpu-0-share-2"}), "ok");
}

TEST_F(SharesTest, AHeldDeviceIsRetainedOnlyIfTheSliceWouldLoseItsName) {
  using enum ledger::ClaimedDevice::Kind;
  const struct {
    const char* name;
    ledger::ClaimedDevice::Kind kind;
    int replicas, most_replicas;
    bool retained;
  } rows[] = {
      {"gpu-0", kWhole, 0, 9, false},           {"gpu-0", kWhole, 2, 9, true},
      {"gpu-0", kAdmin, 2, 9, false},           {"gpu-0-share-0", kReplica, 0, 9, true},
      {"gpu-0-share-2", kReplica, 3, 9, false}, {"gpu-0-share-2", kReplica, 2, 9, true},
      {"gpu-0-share-2", kReplica, 9, 3, false}, {"gpu-0-share-2", kReplica, 9, 2, true},
  };
  for (int number = 0; const auto& row : rows) {
    settings_.sharing = {};
    if (row.replicas > 0) Slice(row.replicas);
    const ledger::ClaimedDevice held[] = {
        {.claim = "a", .uuid = "GPU-0", .kind = row.kind, .name = row.name}};
    const RetainedDevices retained =
        FindRetainedDevices(In(), held, {}, {.most_replicas = row.most_replicas}, {{}, {}, {}});
    EXPECT_EQ(retained.contains(row.name), row.retained) << "row " << number;
    ++number;
  }
}

}  // namespace
}  // namespace ndp::dra
