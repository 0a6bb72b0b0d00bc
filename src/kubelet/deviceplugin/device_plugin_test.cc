#include "deviceplugin/device_plugin.h"

#include <absl/strings/escaping.h>
#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "device_plugin.pb.h"
#include "ledger/device_conditions.h"
#include "mps/status_files.h"
#include "os/unix_socket.h"
#include "resources/build.h"
#include "testing/manual_clock.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"
#include "testing/test_machine.h"

namespace ndp::deviceplugin {
namespace {

using ::testing::AllOf;
using ::testing::Contains;
using ::testing::ElementsAre;
using ::testing::Field;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Not;
using ::testing::Pair;

constexpr const char* kResource = "nvidia.com/gpu";
constexpr const char* kCheckpointFile = "kubelet/plugins/kubelet_internal_checkpoint";

// Without a kubelet: the servers' snapshots show what a kubelet would get.
class DevicePluginTest : public testing::Test {
 protected:
  DevicePluginTest() {
    settings_.plugin.socket_dir = dir_ / "kubelet/plugins";
    std::filesystem::create_directories(settings_.plugin.socket_dir);
    settings_.plugin.kubelet_socket = "";
    settings_.common.host_root = dir_.path();
    settings_.plugin.mps_root_ctr_path = dir_ / "mps";
    machine_.device_nodes = {"/dev/nvidiactl", "/dev/nvidia0", "/dev/nvidia1"};
  }

  void Update() {
    instances_ = instances::Instances(settings_.plugin.socket_dir);
    const auto machine = std::make_shared<const inventory::MachineState>(machine_);
    const auto resources = resources::Build(settings_, machine_, {});
    ASSERT_THAT(resources, IsOk());
    const resources::Inputs in{settings_,   machine, pods_,      *resources,
                               conditions_, false,   checkpoint_};
    conditions_.Report(ConditionSource::kDevices, ledger::FindDeviceConditions(in, mps_status_));
    plugin_.Check(in, &names_, access_);
    plugin_.Offer(in, ledger::BuildLedger(in, /*pods_known=*/true), names_, access_,
                  /*awaits_pods=*/false);
  }
  // The reason of each listed device; empty: it is Healthy.
  std::vector<std::pair<std::string, std::string>> Listed(const char* resource = kResource) {
    Update();
    std::vector<std::pair<std::string, std::string>> listed;
    const auto server = plugin_.servers().find(resource);
    if (server == plugin_.servers().end()) return listed;
    for (const ListedDevice& device : server->second->view()->devices()) {
      EXPECT_EQ(device.healthy, device.reason.empty());
      listed.emplace_back(device.id, device.reason.name());
    }
    return listed;
  }
  // Each GPU has two replicas.
  void Share() {
    settings_.sharing.strategy = config::SharingStrategy::kTimeSlicing;
    settings_.sharing.resources = {TestEntry(0, kResource, 2)};
  }

  TempDir dir_;
  config::Settings settings_;
  inventory::MachineState machine_ = TestGpus(2);
  resources::PodDevices pods_;
  resources::Checkpoint checkpoint_;
  cdi::Names names_;
  cdi::DriverAccess access_{.delivery = {.strategies = {config::DeviceListStrategy::kEnvvar}}};
  ManualClock clock_;
  Conditions conditions_{clock_};
  metrics::Registry metrics_;
  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  os::DirectoryWatcher directories_{*loop_};
  instances::Instances instances_{dir_ / "kubelet/plugins"};
  int changes_ = 0;
  const os::PartContext context_{*loop_, clock_, directories_, metrics_, [this] { ++changes_; }};
  mps::StatusReader mps_status_{context_};
  DevicePlugin plugin_{context_, settings_, instances_};
};

TEST_F(DevicePluginTest, IsNotReadyBeforeItKnowsTheResources) {
  EXPECT_THAT(plugin_.Ready(), IsErrorThat(Code::kUnavailable, HasSubstr("first scan")));
  Update();
  EXPECT_THAT(plugin_.Ready(), IsOk());
}

TEST_F(DevicePluginTest, ANewCheckpointAsksForAnUpdateAlsoBeforeTheFirstOffer) {
  plugin_.Start();
  EXPECT_THAT(plugin_.ReadHolders().devices.ResourceNames(), IsEmpty());
  dir_.Write(kCheckpointFile, R"({"Data": {"PodDeviceEntries": [
      {"ResourceName": "nvidia.com/gpu", "DeviceIDs": ["GPU-0"]}]}})");
  ASSERT_TRUE(RunUntil(*loop_, [this] { return changes_ > 0; }));
  EXPECT_TRUE(plugin_.ReadHolders().devices.Holds(kResource, "GPU-0"));
  EXPECT_TRUE(plugin_.holders().known);
  dir_.Write(kCheckpointFile, "damaged");
  EXPECT_FALSE(plugin_.ReadHolders().known);
  EXPECT_FALSE(plugin_.offers());
}

TEST_F(DevicePluginTest, AConditionBlocksAllReplicasOfItsGpu) {
  Share();
  conditions_.Report(ConditionSource::kGpu,
                     {{.target = {.gpu = "GPU-0"}, .reason = Reason::Xid(79), .blocks = true},
                      {.target = {.gpu = "GPU-1"}, .reason = Reason::kRowRemapPending}});
  EXPECT_THAT(Listed(), ElementsAre(Pair("GPU-0::0", "Xid79"), Pair("GPU-0::1", "Xid79"),
                                    Pair("GPU-1::0", ""), Pair("GPU-1::1", "")));
}

TEST_F(DevicePluginTest, ADeviceThatAPodHoldsUnderAnotherNameIsWithheld) {
  pods_.Add(kResource, "GPU-0");
  Update();
  EXPECT_FALSE(plugin_.waits_for_pods()) << "it is held as it is offered";
  pods_.Add("nvidia.com/old", "GPU-1::3");
  EXPECT_THAT(Listed(), ElementsAre(Pair("GPU-0", ""), Pair("GPU-1", "HeldByPod")));
  // The old resource stays until the pod has ended.
  EXPECT_THAT(Listed("nvidia.com/old"), ElementsAre(Pair("GPU-1::3", "HeldByPod")));
  EXPECT_TRUE(plugin_.waits_for_pods());
}

TEST_F(DevicePluginTest, AGpuThatAPodHoldsWholeIsNotShared) {
  Share();
  pods_.Add(kResource, "GPU-0");
  EXPECT_THAT(Listed(),
              ElementsAre(Pair("GPU-0::0", "HeldByPod"), Pair("GPU-0::1", "HeldByPod"),
                          Pair("GPU-1::0", ""), Pair("GPU-1::1", ""), Pair("GPU-0", "HeldByPod")));
}

TEST_F(DevicePluginTest, AGpuThatAPodHoldsBlocksItsMigDevices) {
  settings_.common.mig_strategy = config::MigStrategy::kMixed;
  machine_ = TestMachine({TestMigGpu(0, {"1g.5gb"}), TestMigGpu(1, {"1g.5gb"})});
  pods_.Add(kResource, "GPU-1");
  EXPECT_THAT(Listed("nvidia.com/mig-1g.5gb"),
              ElementsAre(Pair("MIG-0-0", ""), Pair("MIG-1-0", "HeldByPod")));
}

TEST_F(DevicePluginTest, AnOutdatedShareIsUnhealthyForAWhileAndNeverStarts) {
  Share();
  v1beta1::ContainerAllocateResponse answer;
  (*answer.mutable_envs())["NVIDIA_VISIBLE_DEVICES"] = "1";
  const std::string checkpoint = fmt::format(
      R"({{"Data": {{"PodDeviceEntries": [
        {{"ResourceName": "{0}", "DeviceIDs": ["GPU-0::0"], "AllocResp": "{1}"}},
        {{"ResourceName": "{0}", "DeviceIDs": ["GPU-1::0"], "AllocResp": "{1}"}},
        {{"ResourceName": "{0}", "DeviceIDs": ["GPU-1::1"], "AllocResp": "not base64!"}}]}}}})",
      kResource, absl::Base64Escape(answer.SerializeAsString()));
  checkpoint_ = *resources::DecodeCheckpoint(checkpoint);
  pods_ = checkpoint_.Devices();
  Update();
  EXPECT_THAT(Listed(), ElementsAre(Pair("GPU-0::0", "OutdatedAllocation"),
                                    Pair("GPU-0::1", "OutdatedAllocation"), Pair("GPU-1::0", ""),
                                    Pair("GPU-1::1", "")));
  clock_.Advance(std::chrono::minutes(10));
  EXPECT_THAT(Listed(), Contains(Pair("GPU-0::0", "")));
  EXPECT_THAT(plugin_.servers().at(kResource)->view()->resource().refused_starts,
              ElementsAre(Pair("GPU-0::0", HasSubstr("index 1"))));
}

// As when the driver is loaded again during `ndp release`, with one GPU fewer.
TEST_F(DevicePluginTest, AnAnswerWithAnAddressDoesNotStartUntilChangedGpusAreScanned) {
  const auto visible = [](const char* devices) {
    v1beta1::ContainerAllocateResponse answer;
    (*answer.mutable_envs())["NVIDIA_VISIBLE_DEVICES"] = devices;
    return absl::Base64Escape(answer.SerializeAsString());
  };
  const std::string checkpoint = fmt::format(
      R"({{"Data": {{"PodDeviceEntries": [
        {{"ResourceName": "{0}", "DeviceIDs": ["GPU-0"], "AllocResp": "{1}"}},
        {{"ResourceName": "{0}", "DeviceIDs": ["GPU-1"], "AllocResp": "{2}"}}]}}}})",
      kResource, visible("GPU-0"), visible("1"));
  checkpoint_ = *resources::DecodeCheckpoint(checkpoint);
  pods_ = checkpoint_.Devices();
  const auto served = [this] { return plugin_.servers().at(kResource)->view()->resource(); };

  machine_.indices_valid = false;
  EXPECT_THAT(Listed(), ElementsAre(Pair("GPU-0", ""), Pair("GPU-1", "")));
  EXPECT_TRUE(served().pre_start);
  EXPECT_THAT(served().refused_starts,
              ElementsAre(Pair("GPU-1", HasSubstr("were added or removed"))));
  machine_.indices_valid = true;
  Update();
  EXPECT_FALSE(served().pre_start);
}

// Before 1.38, a kubelet also makes that call for containers that get the resource through DRA.
TEST_F(DevicePluginTest, AResourceWithOnlyRetainedIdsRequestsNoPreStartCall) {
  settings_.health.pre_start_check = true;
  pods_.Add(kResource, "GPU-0");
  const auto gpus = machine_.gpus;
  for (const bool has_gpus : {true, false, true}) {
    machine_.gpus = gpus;
    if (!has_gpus) machine_.gpus.clear();
    Update();
    EXPECT_EQ(plugin_.servers().at(kResource)->view()->resource().pre_start, has_gpus);
  }
}

// A kubelet can crash if an id that a pod holds is missing.
TEST_F(DevicePluginTest, AnUnknownIdThatAPodHoldsIsInTheFirstList) {
  pods_.Add(kResource, "GPU-gone");
  pods_.Add(kResource, "0000:07:00.0");  // of another device plugin
  pods_.Add("nvidia.com/other", "nvidia0");
  EXPECT_THAT(Listed(),
              ElementsAre(Pair("GPU-0", ""), Pair("GPU-1", ""), Pair("GPU-gone", "HeldByPod")));
  EXPECT_THAT(Listed("nvidia.com/other"), IsEmpty());
}

TEST_F(DevicePluginTest, ChangingIndicesBlockOnlyTheStrategyIndex) {
  machine_.indices_valid = false;
  EXPECT_THAT(Listed(), Contains(Pair("GPU-0", "")));
  settings_.plugin.device_id_strategy = config::DeviceIdStrategy::kIndex;
  EXPECT_THAT(Listed(), Contains(Pair("GPU-0", "IndicesChanging")));
}

TEST_F(DevicePluginTest, TheComputeModeMustFitTheUse) {
  machine_.gpus[0].compute_mode = 3;  // exclusive process
  machine_.gpus[1].compute_mode = 2;  // prohibited
  EXPECT_THAT(Listed(), ElementsAre(Pair("GPU-0", ""), Pair("GPU-1", "ComputeProhibited")));
  Share();
  EXPECT_THAT(Listed(), Contains(Pair("GPU-0::0", "ComputeExclusive")));
}

TEST_F(DevicePluginTest, AMissingImexChannelBlocksOnlyIfItIsRequired) {
  settings_.imex.channel_ids = {0};
  EXPECT_THAT(Listed(), Contains(Pair("GPU-0", "")));
  settings_.imex.required = true;
  EXPECT_THAT(Listed(), Contains(Pair("GPU-0", "ImexChannelMissing")));
}

TEST_F(DevicePluginTest, AnMpsResourceWaitsForItsDaemon) {
  Share();
  settings_.sharing.strategy = config::SharingStrategy::kMps;
  EXPECT_THAT(Listed(), Contains(Pair("GPU-0::0", "MpsNotReady")));
  dir_.Write("mps/nvidia.com/gpu/.started", "");
  EXPECT_THAT(Listed(), Contains(Pair("GPU-0::0", "")));
}

TEST_F(DevicePluginTest, AResourceOfAnotherDevicePluginIsReportedAtOnceAndNotServed) {
  checkpoint_ = *resources::DecodeCheckpoint(
      R"({"Data":{"RegisteredDevices":{"nvidia.com/gpu":["nvidia0"]}}})");
  {
    const auto other = os::UnixSocketFile::Open(dir_ / "kubelet/plugins/other.sock", 0600);
    ASSERT_THAT(other, IsOk());
    // A socket belongs to the last process that called listen.
    const pid_t child = fork();
    if (child == 0) _exit(listen(other->fd(), 16));
    ASSERT_EQ(waitpid(child, nullptr, 0), child);
    EXPECT_THAT(Listed(), IsEmpty());
    EXPECT_THAT(conditions_.Of(ConditionSource::kKubelet),
                ElementsAre(AllOf(Field(&Condition::reason, Reason::kOtherPlugin),
                                  Field(&Condition::message, HasSubstr("nvidia0")))));
    EXPECT_THAT(plugin_.Ready(),
                IsErrorThat(Code::kUnavailable, HasSubstr("another device plugin")));
  }
  EXPECT_THAT(Listed(), Not(IsEmpty())) << "it has ended";
  EXPECT_THAT(conditions_.Of(ConditionSource::kKubelet), IsEmpty());
  EXPECT_THAT(plugin_.Ready(), IsOk());
}

}  // namespace
}  // namespace ndp::deviceplugin
