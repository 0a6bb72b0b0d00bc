#include "ledger/device_conditions.h"

#include <gtest/gtest.h>

#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "mps/status_files.h"
#include "testing/manual_clock.h"
#include "testing/temp_dir.h"
#include "testing/test_machine.h"

namespace ndp::ledger {
namespace {

// One device of GPU 0 is offered as nvidia.com/gpu. Both GPUs have two MIG devices.
class DeviceConditionsTest : public testing::Test {
 protected:
  // The reasons, with a mark on those that do not block.
  std::string Found() {
    const resources::Resources offered{
        .resources = {{.name = "nvidia.com/gpu", .sharing = sharing_, .devices = {device_}}}};
    const auto machine = std::make_shared<const inventory::MachineState>(machine_);
    std::string found;
    for (const Condition& each :
         FindDeviceConditions({settings_, machine, pods_, offered, conditions_}, mps_)) {
      found += each.reason.name() + (each.blocks ? "" : " (warning)");
    }
    return found;
  }

  config::Settings settings_;
  inventory::MachineState machine_ =
      TestMachine({TestMigGpu(0, {"1g.5gb", "1g.5gb"}), TestMigGpu(1, {"1g.5gb", "1g.5gb"})});
  resources::Device device_{.uuid = "GPU-0", .gpu_uuid = "GPU-0"};
  config::SharingStrategy sharing_ = config::SharingStrategy::kNone;
  resources::PodDevices pods_;
  ManualClock clock_;
  Conditions conditions_{clock_};
  metrics::Registry metrics_;
  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  os::DirectoryWatcher directories_{*loop_};
  mps::StatusReader mps_{{*loop_, clock_, directories_, metrics_, [] {}}};
};

TEST_F(DeviceConditionsTest, ADeviceWaitsWhileAPodHoldsItInAnotherWay) {
  const struct {
    const char* what;
    const char *offered, *held;
    bool waits;
    int replicas = 0;
    const char* held_as = "nvidia.com/gpu";
  } rows[] = {
      {"as it is offered", "GPU-0", "GPU-0", false},
      {"a replica, as it is offered", "GPU-0", "GPU-0::1", false, 2},
      {"under another resource name", "GPU-0", "GPU-0", true, 0, "nvidia.com/old"},
      {"from before sharing was enabled", "GPU-0", "GPU-0", true, 2},
      {"from before sharing was disabled", "GPU-0", "GPU-0::1", true},
      {"another GPU", "GPU-0", "GPU-1", false, 0, "nvidia.com/old"},
      {"a MIG device of the GPU", "GPU-0", "MIG-0-1", true},
      {"a MIG device of another GPU", "GPU-0", "MIG-1-1", false},
      {"the GPU of the MIG device", "MIG-0-0", "GPU-0", true},
      {"another GPU than that of the MIG device", "MIG-0-0", "GPU-1", false},
      {"another MIG device of the same GPU", "MIG-0-0", "MIG-0-1", false},
      {"all GPUs", "GPU-0", "all", true},
      {"one of all GPUs", "all", "GPU-1", true},
      {"a device that is no GPU", "all", "eth0", false, 0, "example.com/nic"},
  };
  for (const auto& row : rows) {
    device_.uuid = row.offered;
    device_.replicas = row.replicas;
    pods_ = {};
    pods_.Add(row.held_as, row.held, "pod");
    EXPECT_EQ(Found(), row.waits ? "HeldByPod" : "") << row.what;
  }
}

TEST_F(DeviceConditionsTest, TheComputeModeMustAllowWhatTheGpuIsOfferedFor) {
  using enum config::SharingStrategy;
  constexpr int kDefault = 0, kOneThread = 1, kNoProcess = 2, kOneProcess = 3;
  const struct {
    int mode;
    config::SharingStrategy sharing;
    const char* wanted;
  } rows[] = {
      {kDefault, kTimeSlicing, ""},
      {kOneThread, kTimeSlicing, "ComputeExclusive"},
      {kOneProcess, kTimeSlicing, "ComputeExclusive"},
      {kOneProcess, kNone, ""},
      {kOneProcess, kMps, ""},
      {kNoProcess, kNone, "ComputeProhibited"},
  };
  for (const auto& row : rows) {
    machine_.gpus[0].compute_mode = row.mode;
    sharing_ = row.sharing;
    device_.replicas = row.sharing == kNone ? 0 : 2;
    EXPECT_EQ(Found(), row.wanted) << row.mode;
  }
}

TEST_F(DeviceConditionsTest, MpsJoinsATimeSlicedPodOnlyInTheDefaultComputeMode) {
  const TempDir dir;
  settings_.plugin.mps_root_ctr_path = dir.path();
  sharing_ = config::SharingStrategy::kMps;
  device_.replicas = 2;
  device_.mps.emplace();
  machine_.gpus[0].pci_bus_id = "0000:18:00.0";
  pods_.Add("nvidia.com/gpu", "GPU-0::1", "old");
  EXPECT_EQ(Found(), "MpsNotReady");
  dir.Write("nvidia.com/gpu/.started", "");
  EXPECT_EQ(Found(), "MpsLimitsUnchecked (warning)HeldByPod") << "NVIDIA's daemon";

  const auto lock = mps::LockRoot(dir.path());
  ASSERT_TRUE(lock.ok());
  dir.Write("nvidia.com/gpu/.started", "GPU-0\n");
  dir.Write(mps::kExclusiveGpus, "0000:2a:00.0\n");
  EXPECT_EQ(Found(), "");
  machine_.gpus[0].compute_mode = 3;
  EXPECT_EQ(Found(), "HeldByPod") << "an administrator has set the mode";
  machine_.gpus[0].compute_mode = 0;
  dir.Write(mps::kExclusiveGpus, "0000:18:00.0\n");
  EXPECT_EQ(Found(), "HeldByPod") << "MPS has set the mode since the last poll";
}

TEST_F(DeviceConditionsTest, ThePodsWithTheOtherKindOfSharingAreNamed) {
  const auto claim = [](const char* name, std::optional<std::string> pipe, bool lost = false) {
    return ClaimedDevice{.claim = "claim",
                         .uuid = "GPU-0",
                         .pods = {name},
                         .kind = ClaimedDevice::Kind::kReplica,
                         .pipe = std::move(pipe),
                         .lost_pipe = lost};
  };
  const std::vector<ClaimedDevice> claims = {
      claim("c-sliced", ""), claim("c-mps", "nvidia.com/gpu"), claim("c-lost", "", true),
      claim("c-rebooted", std::nullopt)};
  pods_.Add("nvidia.com/gpu", "GPU-0::0", "p-sliced");
  pods_.Add("nvidia.com/gpu", "GPU-0::1", "p-mps", /*has_pipe=*/true);
  pods_.Add("nvidia.com/gpu", "GPU-1::0", "p-elsewhere");
  device_.replicas = 8;
  const auto named = [&](const std::vector<Condition>& of_dra) -> std::string {
    const resources::Resources offered{
        .resources = {{.name = "nvidia.com/gpu", .sharing = sharing_, .devices = {device_}}}};
    const auto machine = std::make_shared<const inventory::MachineState>(machine_);
    const std::vector<Condition> found =
        FindMixedSharing({settings_, machine, pods_, offered, conditions_}, claims, of_dra);
    return found.empty() ? "" : found.front().message.substr(found.front().message.find(": ") + 2);
  };
  EXPECT_EQ(named({}), "c-lost, c-mps, p-mps");
  device_.mps.emplace();
  EXPECT_EQ(named({}), "c-lost, c-sliced, p-sliced");
  const Condition held{.target = {.gpu = "GPU-0"},
                       .reason = Reason::kHeldByPod,
                       .blocks = true,
                       .cause = Cause::kTransition};
  EXPECT_EQ(named({held}), "") << "a rolling restart would not help";
  for (int n = 10; n < 30; ++n) {
    pods_.Add("nvidia.com/gpu", "GPU-0::" + std::to_string(n), "q" + std::to_string(n));
  }
  EXPECT_TRUE(named({}).ends_with(", q26 and 3 more")) << named({});
}

TEST_F(DeviceConditionsTest, TheProblemsOfTheMpsProgramCountOnlyWithAnMpsRoot) {
  const TempDir dir;
  const auto lock = mps::LockRoot(dir.path());
  ASSERT_TRUE(lock.ok());
  const Condition problem{.reason = Reason::kMpsScanFailed, .message = "no driver"};
  ASSERT_TRUE(mps::WriteNodeStatus(dir.path(), {problem}).ok());
  settings_.plugin.mps_root_ctr_path = dir.path();
  EXPECT_EQ(Found(), "");
  settings_.plugin.mps_root = "/run/nvidia/mps";
  EXPECT_EQ(Found(), "MpsScanFailed (warning)");
}

TEST_F(DeviceConditionsTest, UncertainIndicesBlockDevicesOnlyIfContainersGetThemByIndex) {
  machine_.indices_valid = false;
  EXPECT_EQ(Found(), "");
  settings_.plugin.device_id_strategy = config::DeviceIdStrategy::kIndex;
  EXPECT_EQ(Found(), "IndicesChanging");
  machine_.indices_valid = true;
  EXPECT_EQ(Found(), "");
}

TEST_F(DeviceConditionsTest, TroubleWithImexBlocksDevicesOnlyIfImexIsRequired) {
  for (const bool required : {false, true}) {
    const std::string mark = required ? "" : " (warning)";
    settings_.imex = {.channel_ids = {0}, .required = required};
    machine_.gpus[0].needs_imex_recovery = false;
    machine_.device_nodes.clear();
    EXPECT_EQ(Found(), "ImexChannelMissing" + mark);
    machine_.device_nodes = {"/dev/nvidia-caps-imex-channels/channel0"};
    EXPECT_EQ(Found(), "");
    machine_.gpus[0].needs_imex_recovery = true;
    EXPECT_EQ(Found(), "ImexDomainFailed" + mark);
  }
}

}  // namespace
}  // namespace ndp::ledger
