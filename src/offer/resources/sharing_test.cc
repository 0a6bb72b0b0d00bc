#include "resources/sharing.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "resources/build.h"
#include "testing/result_matchers.h"
#include "testing/test_machine.h"

namespace ndp::resources {
namespace {

using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::Field;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Pair;

constexpr const char* kGpu = "nvidia.com/gpu";

config::Settings Sharing(std::vector<config::SharedResource> entries,
                         config::SharingStrategy strategy = config::SharingStrategy::kTimeSlicing) {
  config::Settings settings;
  settings.sharing.strategy = strategy;
  settings.sharing.resources = std::move(entries);
  return settings;
}

Result<Resources> Load(const config::Settings& settings, const inventory::MachineState& machine) {
  return Build(settings, machine, {.loading = true});
}

auto Warns(const char* reason, const char* message) {
  return AllOf(Field(&Condition::reason, Reason::Named(reason)), Field(&Condition::blocks, false),
               Field(&Condition::message, HasSubstr(message)));
}

auto Blocks(const Device& device, const char* reason, const char* message) {
  return AllOf(Field(&Condition::target, device.target("")),
               Field(&Condition::reason, Reason::Named(reason)), Field(&Condition::blocks, true),
               Field(&Condition::message, HasSubstr(message)));
}

// {name: {index: replicas}}
std::map<std::string, std::map<std::string, int>> Shape(const Resources& set) {
  std::map<std::string, std::map<std::string, int>> shape;
  for (const Resource& resource : set.resources) {
    for (const Device& device : resource.devices) {
      shape[resource.name][device.index] = device.replicas;
    }
  }
  return shape;
}

TEST(SharingTest, AllDevicesGetReplicasWithStableIds) {
  const auto set = Load(Sharing({TestEntry(0, kGpu, 4)}), TestGpus(2));
  ASSERT_THAT(set, IsOk());
  EXPECT_THAT(Shape(*set), ElementsAre(Pair(kGpu, ElementsAre(Pair("0", 4), Pair("1", 4)))));
  const Resource& resource = set->resources[0];
  EXPECT_EQ(resource.sharing, config::SharingStrategy::kTimeSlicing);
  EXPECT_EQ(resource.ids(), 8U);
  EXPECT_EQ(resource.devices[1].Id(0), "GPU-1::0");
  EXPECT_EQ(resource.devices[1].Id(3), "GPU-1::3");
}

TEST(SharingTest, OneReplicaIsNotShared) {
  const auto set = Load(Sharing({TestEntry(0, kGpu, 1)}), TestGpus(1));
  ASSERT_THAT(set, IsOk());
  EXPECT_EQ(set->resources[0].devices[0].Id(0), "GPU-0");
  EXPECT_EQ(set->resources[0].sharing, config::SharingStrategy::kNone);
}

TEST(SharingTest, OneGpuSharedUnderANameOfItsOwnLeavesTheOthersExclusive) {
  const auto set =
      Load(Sharing({TestEntry(0, kGpu, 4, TestList({config::GpuIndex{0}}), "nvidia.com/gpu.dev")}),
           TestGpus(3));
  ASSERT_THAT(set, IsOk());
  EXPECT_THAT(Shape(*set), ElementsAre(Pair(kGpu, ElementsAre(Pair("1", 0), Pair("2", 0))),
                                       Pair("nvidia.com/gpu.dev", ElementsAre(Pair("0", 4)))));
}

TEST(SharingTest, ListsGoFirstThenCountsThenAll) {
  const auto set = Load(
      Sharing({TestEntry(0, kGpu, 2, config::AllDevices{}, "nvidia.com/rest"),
               TestEntry(1, kGpu, 3, config::DeviceCount{2}, "nvidia.com/two"),
               TestEntry(2, kGpu, 4, TestList({config::DeviceUuid{"GPU-0"}}), "nvidia.com/one")}),
      TestGpus(4));
  ASSERT_THAT(set, IsOk());
  EXPECT_THAT(Shape(*set),
              ElementsAre(Pair("nvidia.com/one", ElementsAre(Pair("0", 4))),
                          Pair("nvidia.com/rest", ElementsAre(Pair("3", 2))),
                          Pair("nvidia.com/two", ElementsAre(Pair("1", 3), Pair("2", 3)))));
}

TEST(SharingTest, OneDeviceUnderTwoNamesInTwoEntriesIsRefusedWithBothNamed) {
  const auto settings =
      Sharing({TestEntry(0, kGpu, 2, TestList({config::GpuIndex{1}}), "nvidia.com/a"),
               TestEntry(1, kGpu, 2, TestList({config::DeviceUuid{"GPU-1"}}), "nvidia.com/b")});
  EXPECT_THAT(Load(settings, TestGpus(2)),
              IsErrorThat(Code::kInvalidArgument,
                          AllOf(HasSubstr("resources[0] (line 10) and "),
                                HasSubstr("resources[1] (line 11) both name device 1 (GPU-1)"))));
}

TEST(SharingTest, DeviceThatComesToBeNamedTwiceWhileRunningStaysWithTheFirst) {
  const auto settings =
      Sharing({TestEntry(0, kGpu, 2, TestList({config::GpuIndex{1}}), "nvidia.com/a"),
               TestEntry(1, kGpu, 2, TestList({config::DeviceUuid{"GPU-1"}}), "nvidia.com/b")});
  const auto set = Build(settings, TestGpus(2), {});
  ASSERT_THAT(set, IsOk());
  EXPECT_THAT(Shape(*set), ElementsAre(Pair("nvidia.com/a", ElementsAre(Pair("1", 2))),
                                       Pair(kGpu, ElementsAre(Pair("0", 0)))));
  EXPECT_THAT(set->conditions, ElementsAre(Warns("SharedTwice", "both name device 1")));
}

TEST(SharingTest, DeviceTwiceInOneListCountsOnce) {
  const auto settings = Sharing(
      {TestEntry(0, kGpu, 2, TestList({config::GpuIndex{1}, config::PciBusId{"0000:01:00.0"}}))});
  const auto set = Load(settings, TestGpus(2));
  ASSERT_THAT(set, IsOk());
  EXPECT_THAT(Shape(*set), ElementsAre(Pair(kGpu, ElementsAre(Pair("0", 0), Pair("1", 2)))));
  EXPECT_THAT(set->conditions, IsEmpty());
}

TEST(SharingTest, UnknownDeviceIsRefusedAtLoadAndAConditionLater) {
  const auto settings = Sharing({TestEntry(
      0, kGpu, 2, TestList({config::GpuIndex{0}, config::GpuIndex{7}}), "nvidia.com/a")});
  EXPECT_THAT(Load(settings, TestGpus(2)),
              IsErrorThat(Code::kInvalidArgument,
                          HasSubstr("devices[0] (line 30): nvidia.com/gpu has no device 7; it has "
                                    "0 (GPU-0), 1 (GPU-1)")));
  const auto later = Build(settings, TestGpus(2), {});
  ASSERT_THAT(later, IsOk());
  EXPECT_THAT(later->conditions, ElementsAre(Warns("UnknownDevice", "has no device 7")));
  EXPECT_EQ(later->Find("nvidia.com/a")->devices.size(), 1U);
}

TEST(SharingTest, UnknownDeviceMayBeTheGpuThatCannotBeRead) {
  auto machine = TestGpus(2);
  machine.unreadable.push_back({.index = 2, .reason = "GPU is lost"});
  const auto settings = Sharing({TestEntry(0, kGpu, 2, TestList({config::GpuIndex{2}}))});
  EXPECT_THAT(Load(settings, machine), IsOk());
}

TEST(SharingTest, CountOverWhatThereIsIsRefusedAtLoad) {
  const auto settings = Sharing({TestEntry(0, kGpu, 2, config::DeviceCount{3})});
  EXPECT_THAT(
      Load(settings, TestGpus(2)),
      IsErrorThat(
          Code::kInvalidArgument,
          HasSubstr(
              "devices (line 20): 3 devices of nvidia.com/gpu, but at most 2 are available")));
  EXPECT_THAT(Load(settings, TestGpus(0)), IsOk());
}

TEST(SharingTest, EntryForAResourceThatIsNotHereIsACondition) {
  const auto set = Load(Sharing({TestEntry(0, "nvidia.com/mig-1g.5gb", 2)}), TestGpus(1));
  ASSERT_THAT(set, IsOk());
  EXPECT_THAT(set->conditions,
              ElementsAre(Warns("NothingToShare",
                                "this node has no nvidia.com/mig-1g.5gb; it has nvidia.com/gpu")));
}

TEST(SharingTest, MpsMarksItsDevicesAndRefusesMigOnes) {
  config::Settings settings = Sharing({TestEntry(0, kGpu, 2)}, config::SharingStrategy::kMps);
  settings.sharing.fail_requests_greater_than_one = true;
  settings.common.mig_strategy = config::MigStrategy::kSingle;
  const auto whole = Load(settings, TestGpus(1));
  ASSERT_THAT(whole, IsOk());
  EXPECT_EQ(whole->resources[0].devices[0].mps, (MpsShare{.memory_mib = 20480, .percent = 50}));
  EXPECT_TRUE(whole->resources[0].fail_requests_greater_than_one);
  EXPECT_THAT(whole->conditions, IsEmpty());
  const auto mig = Load(settings, TestMachine({TestMigGpu(0, {"1g.5gb"})}));
  ASSERT_THAT(mig, IsOk());
  EXPECT_THAT(mig->conditions, ElementsAre(Blocks(mig->resources[0].devices[0], "MpsUnsupported",
                                                  "MPS does not share MIG devices")));
}

TEST(SharingTest, MpsLimitsCanBeSetForEachResource) {
  config::SharedResource entry = TestEntry(0, kGpu, 4);
  entry.memory_limit = std::uint64_t{15} << 30;
  entry.compute_limit = 40;
  const auto set = Load(Sharing({entry}, config::SharingStrategy::kMps), TestGpus(1));
  ASSERT_THAT(set, IsOk());
  EXPECT_EQ(set->resources[0].devices[0].mps,
            (MpsShare{.memory_mib = 15360, .percent = 40, .percent_is_configured = true}));
  EXPECT_FALSE(set->resources[0].fail_requests_greater_than_one) << "all shares are on one GPU";
  const auto two = Load(Sharing({entry}, config::SharingStrategy::kMps), TestGpus(2));
  ASSERT_THAT(two, IsOk());
  EXPECT_TRUE(two->resources[0].fail_requests_greater_than_one);
  EXPECT_THAT(two->conditions, ElementsAre(Warns("MpsOneShare", "its shares are on 2 GPUs")));
}

TEST(SharingTest, NoNumberOfReplicasGivesHopperAComputeLimit) {
  constexpr std::pair kHopper(9, 0), kAmpere(8, 6), kBlackwell(10, 0);
  const auto load = [](const std::vector<std::pair<int, int>>& models, int replicas) {
    auto machine = TestGpus(static_cast<unsigned>(models.size()));
    for (std::size_t i = 0; i < models.size(); ++i) {
      machine.gpus[i].compute_capability = models[i];
      machine.gpus[i].cores = 1280;
    }
    auto settings = Sharing({TestEntry(0, kGpu, replicas)}, config::SharingStrategy::kMps);
    settings.sharing.fail_requests_greater_than_one = true;
    return Load(settings, machine).value();
  };
  const auto percents = [](const Resources& set) {
    std::vector<int> found;
    for (const Device& device : set.resources[0].devices) found.push_back(device.mps->percent);
    return found;
  };
  for (int replicas = 2; replicas <= 48; ++replicas) {
    EXPECT_THAT(percents(load({kHopper}, replicas)), ElementsAre(100));
    const Resources mixed = load({kAmpere, kHopper, kBlackwell}, replicas);
    EXPECT_THAT(percents(mixed), ElementsAre(100, 100, 100));
    EXPECT_THAT(mixed.conditions, IsEmpty()) << "no share is too small";
    EXPECT_THAT(percents(load({kAmpere, kBlackwell}, replicas)),
                ElementsAre(100 / replicas, 100 / replicas));
  }
}

TEST(SharingTest, MpsSharesThatAreProbablyTooSmallHaveAWarning) {
  const auto with = [](std::optional<unsigned> cores, std::pair<int, int> capability, int replicas,
                       std::optional<std::uint64_t> memory_limit = {}) {
    auto machine = TestGpus(1);
    machine.gpus[0].cores = cores;
    machine.gpus[0].compute_capability = capability;
    config::SharedResource entry = TestEntry(0, kGpu, replicas);
    entry.memory_limit = memory_limit;
    return Load(Sharing({entry}, config::SharingStrategy::kMps), machine).value().conditions;
  };
  // An A16 and a T4, at the limits that their users have found.
  EXPECT_THAT(with(1280, {8, 6}, 5), IsEmpty());
  EXPECT_THAT(with(1280, {8, 6}, 6),
              ElementsAre(Warns("MpsShareTooSmall",
                                "16 % of its 10 multiprocessors, and CUDA needs about 20 %")));
  EXPECT_THAT(with(2560, {7, 5}, 20), IsEmpty());
  EXPECT_THAT(with(2560, {7, 5}, 22), ElementsAre(Warns("MpsShareTooSmall", "4 % of its 40")));
  EXPECT_THAT(with(6912, {8, 0}, 48), IsEmpty());
  EXPECT_THAT(with(std::nullopt, {8, 6}, 48), IsEmpty());
  EXPECT_THAT(with(1280, {6, 1}, 16, 100 << 20), IsEmpty()) << "it has no limits";
  EXPECT_THAT(with(6912, {8, 0}, 2, 100 << 20),
              ElementsAre(Warns("MpsShareTooSmall", "100Mi of memory")));
}

TEST(SharingTest, MpsWarnsIfMemoryLimitsDifferByOverTenPercent) {
  const auto with = [](std::uint64_t first_mib, std::uint64_t second_mib,
                       std::optional<std::uint64_t> memory_limit = {}) {
    auto machine = TestGpus(2);
    machine.gpus[0].memory_bytes = first_mib << 20;
    machine.gpus[1].memory_bytes = second_mib << 20;
    config::Settings settings = Sharing({TestEntry(0, kGpu, 2)}, config::SharingStrategy::kMps);
    settings.sharing.resources[0].memory_limit = memory_limit;
    settings.sharing.fail_requests_greater_than_one = true;
    auto found = Load(settings, machine).value().conditions;
    std::erase_if(found, [](const Condition& each) { return each.reason == Reason::kMixedModels; });
    return found;
  };
  EXPECT_THAT(with(20000, 22000), IsEmpty());
  EXPECT_THAT(with(20000, 22002), ElementsAre(Warns("MpsLimitsDiffer", "first GPU, 10000Mi")));
  EXPECT_THAT(with(40000, 20000), ElementsAre(Warns("MpsLimitsDiffer", "first GPU, 20000Mi")));
  EXPECT_THAT(with(40000, 20000, 1 << 30), IsEmpty());
}

TEST(SharingTest, MpsRefusesOnlyTheGpusThatItCannotShare) {
  auto machine = TestGpus(3);
  machine.gpus[1].compute_capability = {6, 0};
  machine.gpus[2].mig_mode = {.current = true, .pending = true};
  machine.gpus[2].mig.emplace_back();
  config::Settings settings = Sharing({TestEntry(0, kGpu, 20)}, config::SharingStrategy::kMps);
  settings.sharing.fail_requests_greater_than_one = true;
  const auto set = Load(settings, machine);
  ASSERT_THAT(set, IsOk());
  const std::vector<Device>& devices = set->resources[0].devices;
  EXPECT_TRUE(devices[0].mps);
  EXPECT_THAT(set->conditions,
              ElementsAre(Blocks(devices[2], "MigModeIgnored", "GPU 2"),
                          Blocks(devices[1], "MpsUnsupported", "allows 16 clients on it, not 20"),
                          Blocks(devices[2], "MpsUnsupported", "it is in MIG mode")));

  // With time-slicing as the fallback, MPS withholds no GPU of the resource.
  settings.sharing.fallback = {
      {.strategy = config::SharingStrategy::kTimeSlicing, .resources = {TestEntry(1, kGpu, 3)}}};
  const auto sliced = Load(settings, machine);
  ASSERT_THAT(sliced, IsOk());
  EXPECT_EQ(sliced->resources[0].sharing, config::SharingStrategy::kTimeSlicing);
  EXPECT_FALSE(sliced->resources[0].fail_requests_greater_than_one);
  EXPECT_THAT(Shape(*sliced),
              ElementsAre(Pair(kGpu, ElementsAre(Pair("0", 3), Pair("1", 3), Pair("2", 3)))));
  EXPECT_THAT(sliced->conditions, ElementsAre(Blocks(devices[2], "MigModeIgnored", "GPU 2"),
                                              Warns("MpsFallback", "MPS cannot share 1: MPS")));
  // MPS is used if it can share all of them.
  EXPECT_TRUE(Load(settings, TestGpus(2))->resources[0].devices[0].mps);
}

TEST(SharingTest, MpsAndExclusiveDevicesUnderOneNameAreRefused) {
  auto settings = Sharing({TestEntry(0, kGpu, 2, TestList({config::GpuIndex{0}}))},
                          config::SharingStrategy::kMps);
  settings.sharing.fail_requests_greater_than_one = true;
  EXPECT_THAT(Load(settings, TestGpus(2)),
              IsErrorThat(Code::kInvalidArgument, HasSubstr("with MPS and without MPS (1)")));
  const auto later = Build(settings, TestGpus(2), {});
  ASSERT_THAT(later, IsOk());
  EXPECT_THAT(later->conditions, ElementsAre(Blocks(later->resources[0].devices[1],
                                                    "NotSharedByMps", "with MPS and without")));
}

TEST(SharingTest, ListOverTheKubeletsLimitIsRefusedWithSizeAndLimit) {
  const auto settings = Sharing({TestEntry(0, kGpu, 90'000)});
  EXPECT_THAT(Load(settings, TestGpus(2)),
              IsErrorThat(Code::kInvalidArgument,
                          AllOf(HasSubstr("resources[0] (line 10): with 90000 replicas"),
                                HasSubstr("accepts at most 4194304"))));
}

// A new GPU must not end the stream of those that are there.
TEST(SharingTest, AListThatGrowsOverTheLimitKeepsTheDevicesItHad) {
  const auto settings = Sharing({TestEntry(0, kGpu, 50'000)});
  inventory::MachineState two = TestGpus(3);
  two.gpus.erase(two.gpus.begin());  // the newcomer will have the lowest index
  const auto former = Load(settings, two);
  ASSERT_THAT(former, IsOk());
  const auto later = Build(settings, TestGpus(3), {.former = &*former});
  ASSERT_THAT(later, IsOk());
  ASSERT_THAT(later->resources[0].devices, testing::SizeIs(2));
  EXPECT_EQ(later->resources[0].devices[0].uuid, "GPU-1");
  EXPECT_EQ(later->resources[0].devices[1].uuid, "GPU-2");
  ASSERT_THAT(later->not_offered, testing::SizeIs(1));
  EXPECT_EQ(later->not_offered[0].index, "0");
  EXPECT_THAT(later->not_offered[0].reason, HasSubstr("the kubelet accepts at most"));
  EXPECT_THAT(later->conditions, ElementsAre(Warns("ListTooLong", "with 50000 replicas")));
}

TEST(SharingTest, WithoutAFormerListTheFirstDevicesThatFitAreOffered) {
  const auto later = Build(Sharing({TestEntry(0, kGpu, 50'000)}), TestGpus(3), {});
  ASSERT_THAT(later, IsOk());
  ASSERT_THAT(later->resources[0].devices, testing::SizeIs(2));
  EXPECT_EQ(later->resources[0].devices[1].index, "1");
}

}  // namespace
}  // namespace ndp::resources
