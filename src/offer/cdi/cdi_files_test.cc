#include "cdi/cdi_files.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/resource.h>

#include <csignal>

#include "doc/json.h"
#include "os/file.h"
#include "testing/cdi_nodes.h"
#include "testing/manual_clock.h"
#include "testing/run_until.h"

namespace ndp::cdi {
namespace {

using config::DeviceListStrategy;
using testing::AllOf;
using testing::Contains;
using testing::ElementsAre;
using testing::Field;
using testing::HasSubstr;
using testing::IsEmpty;
using testing::IsSupersetOf;
using testing::Not;
using testing::SizeIs;

constexpr const char* kGpuFile = "cdi/k8s.device-plugin.nvidia.com-gpu.json";
constexpr const char* kGdrCopyFile = "cdi/k8s.device-plugin.nvidia.com-gdrcopy.json";

class CdiFilesTest : public testing::Test {
 protected:
  CdiFilesTest() {
    settings_.cdi.spec_dir = (temp_ / "cdi").string();
    settings_.common.driver_root_ctr_path = settings_.common.host_root =
        node_.files.fs().root().string();
    settings_.plugin.device_list_strategies = {DeviceListStrategy::kCdiCri};
  }

  std::unique_ptr<CdiFiles> Instance() {
    return std::make_unique<CdiFiles>(
        os::PartContext{*loop_, clock_, directories_, metrics_, [this] { ++changes_; }});
  }
  const Names* Update(CdiFiles& files) {
    node_.ReadDeviceNodes();
    if (state_ == nullptr || *state_ != node_.machine) {
      state_ = std::make_shared<inventory::MachineState>(node_.machine);
    }
    // Every device is offered, also GPUs in MIG mode.
    resources_.resources = {{.name = "nvidia.com/gpu"}};
    for (const inventory::Gpu& gpu : node_.machine.gpus) {
      resources_.resources[0].devices.push_back({.uuid = gpu.uuid, .gpu_uuid = gpu.uuid});
      for (const inventory::MigDevice& mig : gpu.mig) {
        resources_.resources[0].devices.push_back({.uuid = mig.uuid, .gpu_uuid = gpu.uuid});
      }
    }
    DriverAccess access{
        .delivery = ChooseDelivery(settings_, NodeFactsReader().Read(settings_, state_->platform))};
    access.cdi_options = OptionsFrom(settings_, access.delivery);
    access.needs_cdi_files = access.delivery.uses_cdi();
    return files.Update({settings_, state_, pods_, resources_, conditions_}, access);
  }
  Names Update() {
    const Names* names = Update(*files_);
    EXPECT_NE(names, nullptr);
    return names != nullptr ? *names : Names();
  }
  // Writes fail as on a full disk, also for root.
  Names UpdateWithoutSpace() {
    rlimit usual{};
    getrlimit(RLIMIT_FSIZE, &usual);
    const rlimit none{.rlim_cur = 0, .rlim_max = usual.rlim_max};
    const auto handler = std::signal(SIGXFSZ, SIG_IGN);
    setrlimit(RLIMIT_FSIZE, &none);
    Names names = Update();
    setrlimit(RLIMIT_FSIZE, &usual);
    std::signal(SIGXFSZ, handler);
    return names;
  }
  // Until the directory's changes have been seen.
  void AwaitChange() {
    const int before = changes_;
    ASSERT_TRUE(RunUntil(*loop_, [&] { return changes_ > before; }));
  }

  // The devices in a file.
  std::set<std::string> OnDisk(const char* file = kGpuFile) const {
    std::set<std::string> names;
    const auto document = doc::ParseJson(temp_.Read(file));
    if (!document.ok()) return names;
    for (const doc::Value& device : document->Find("devices")->items()) {
      names.insert(device.TextAt("name"));
    }
    return names;
  }
  const std::vector<Condition>& Problems() const { return conditions_.Of(ConditionSource::kCdi); }
  std::string Uuid(std::size_t gpu) const { return node_.machine.gpus[gpu].uuid; }

  TempDir temp_;
  CdiNode node_;
  config::Settings settings_;
  std::shared_ptr<const inventory::MachineState> state_;
  resources::PodDevices pods_;
  resources::Resources resources_;
  ManualClock clock_;
  Conditions conditions_{clock_};
  std::unique_ptr<os::EventLoop> loop_ = *os::EventLoop::Create();
  os::DirectoryWatcher directories_{*loop_};
  metrics::Registry metrics_;
  int changes_ = 0;
  std::unique_ptr<CdiFiles> files_ = Instance();
};

TEST_F(CdiFilesTest, EveryNameIsOnDisk) {
  FillA100Mig(node_);
  const Names names = Update();
  EXPECT_THAT(names.devices, SizeIs(3));
  for (const auto& [uuid, name] : names.devices) {
    EXPECT_EQ(name, "k8s.device-plugin.nvidia.com/gpu=" + uuid);
    EXPECT_THAT(OnDisk(), Contains(uuid));
  }
  EXPECT_THAT(Problems(), ElementsAre(AllOf(Field(&Condition::message, HasSubstr("MIG mode")),
                                            Field(&Condition::blocks, true))));
  EXPECT_EQ(Problems()[0].target.gpu, Uuid(1));
}

TEST_F(CdiFilesTest, ExtrasAreThoseThatExist) {
  FillEightH100(node_);
  settings_.plugin.gdrcopy_enabled = settings_.plugin.gds_enabled = settings_.plugin.mofed_enabled =
      true;
  settings_.imex.channel_ids = {0};
  EXPECT_THAT(Update().extras, IsEmpty());
  EXPECT_THAT(Problems(), SizeIs(3)) << "the missing IMEX channel is reported by another part";
  node_.files.Device("/dev/nvidia-caps-imex-channels/channel0", 237, 0);
  node_.files.Device("/dev/gdrdrv", 235, 0);
  node_.files.Device("/dev/nvidia-fs0", 499, 0);
  node_.files.Device("/dev/infiniband/rdma_cm", 10, 58);
  EXPECT_THAT(Update().extras, ElementsAre("k8s.device-plugin.nvidia.com/imex-channel=0",
                                           "k8s.device-plugin.nvidia.com/gdrcopy=all",
                                           "k8s.device-plugin.nvidia.com/gds=all",
                                           "k8s.device-plugin.nvidia.com/mofed=all"));
  EXPECT_THAT(Problems(), IsEmpty());
}

TEST_F(CdiFilesTest, ADirectoryThatCannotBeWrittenBlocksAllDevicesOnlyIfCdiIsTheOnlyStrategy) {
  FillEightH100(node_);
  temp_.Write("cdi", "a file");
  EXPECT_THAT(Update().devices, IsEmpty());
  EXPECT_THAT(
      Problems(),
      ElementsAre(AllOf(Field(&Condition::message, HasSubstr((temp_ / "cdi").string())),
                        Field(&Condition::target, Target{}), Field(&Condition::blocks, true))));
  settings_.plugin.device_list_strategies.insert(DeviceListStrategy::kEnvvar);
  Update();
  EXPECT_THAT(Problems(), ElementsAre(Field(&Condition::blocks, false)));
  std::filesystem::remove(temp_ / "cdi");
  EXPECT_THAT(Update().devices, SizeIs(8));
  EXPECT_THAT(Problems(), IsEmpty());
}

TEST_F(CdiFilesTest, AFullDiskWithholdsOnlyDevicesWithWrongEntries) {
  FillEightH100(node_);
  settings_.cdi.disabled_hooks = {"disable-device-node-modification"};
  Update();
  settings_.cdi.disabled_hooks.clear();
  node_.machine.gpus.pop_back();
  node_.files.Program("/usr/bin/nvidia-xconfig");
  EXPECT_THAT(UpdateWithoutSpace().devices, SizeIs(7));
  EXPECT_THAT(Problems(), ElementsAre(AllOf(Field(&Condition::reason, Reason::kCdiFileNotWritten),
                                            Field(&Condition::blocks, false))));

  std::swap(node_.machine.gpus[0].device_nodes, node_.machine.gpus[1].device_nodes);
  EXPECT_THAT(UpdateWithoutSpace().devices, SizeIs(5));
  std::set<std::string> blocked;
  for (const Condition& problem : Problems()) {
    if (problem.blocks) blocked.insert(problem.target.gpu);
  }
  EXPECT_EQ(blocked, (std::set{Uuid(0), Uuid(1)}));

  std::filesystem::remove(node_.files.Path("/usr/bin/nvidia-smi"));
  files_ = Instance();
  EXPECT_THAT(UpdateWithoutSpace().devices, IsEmpty()) << "no container starts with that mount";
  EXPECT_THAT(Update().devices, SizeIs(7));
  EXPECT_THAT(Problems(), IsEmpty());
}

TEST_F(CdiFilesTest, AFullDiskKeepsDevicesWhoseHooksOnlyMove) {
  FillEightH100(node_);
  Update();
  node_.machine.gpus[0].brand = 5;  // a GeForce, which must not get the hook enable-cuda-compat
  EXPECT_THAT(UpdateWithoutSpace().devices, SizeIs(7));
}

TEST_F(CdiFilesTest, MissingDriverFilesBlockAllDevicesUntilTheyAreThere) {
  FillEightH100(node_);
  const std::filesystem::path libraries = node_.files.Path("/usr/lib");
  std::filesystem::rename(libraries, temp_ / "away");
  EXPECT_THAT(Update().devices, IsEmpty());
  EXPECT_THAT(Problems(), ElementsAre(AllOf(Field(&Condition::target, Target{}),
                                            Field(&Condition::blocks, true))));
  std::filesystem::rename(temp_ / "away", libraries);
  EXPECT_THAT(Update().devices, SizeIs(8));
}

TEST_F(CdiFilesTest, AnExtraClassThatCannotBeWrittenIsNotHandedOut) {
  FillEightH100(node_);
  node_.files.Device("/dev/gdrdrv", 235, 0);
  settings_.plugin.gdrcopy_enabled = true;
  std::filesystem::create_directories(temp_ / kGdrCopyFile);
  const Names names = Update();
  EXPECT_THAT(names.devices, SizeIs(8));
  EXPECT_THAT(names.extras, IsEmpty());
  EXPECT_THAT(Problems(), ElementsAre(AllOf(Field(&Condition::message, HasSubstr("gdrcopy")),
                                            Field(&Condition::blocks, false))));
}

TEST_F(CdiFilesTest, EntriesThatPodsHoldStay) {
  FillEightH100(node_);
  Update();
  const std::string held = Uuid(7);
  const std::string free = Uuid(6);
  node_.machine.gpus.resize(6);
  pods_.Add("nvidia.com/gpu", held + "::1");
  Update();
  EXPECT_THAT(OnDisk(), AllOf(Contains(held), Not(Contains(free)), SizeIs(7)));
  pods_ = {};
  node_.machine.gpus.resize(5);
  Update();
  EXPECT_THAT(OnDisk(), SizeIs(5));
  node_.machine.gpus.clear();
  EXPECT_THAT(Update().devices, IsEmpty());
  EXPECT_THAT(OnDisk(), SizeIs(5)) << "without devices the file stays as it is";
}

TEST_F(CdiFilesTest, ANameThatAnotherFileDefinesTooIsNotHandedOut) {
  FillEightH100(node_);
  Update();
  std::filesystem::copy_file(temp_ / kGpuFile, temp_ / "cdi/copy.json");
  AwaitChange();
  EXPECT_THAT(Update().devices, IsEmpty());
  EXPECT_THAT(Problems(), SizeIs(8));
  EXPECT_THAT(Problems()[3].message, AllOf(HasSubstr("copy.json"), HasSubstr(Uuid(3))));
  EXPECT_EQ(Problems()[3].target.gpu, Uuid(3));
  std::filesystem::remove(temp_ / "cdi/copy.json");
  AwaitChange();
  EXPECT_THAT(Update().devices, SizeIs(8));
}

TEST_F(CdiFilesTest, AFileIsWrittenAgainOnlyIfNamesAreMissing) {
  FillEightH100(node_);
  Update();
  const auto written = os::Identify(temp_ / kGpuFile);
  node_.machine.indices_valid = false;
  Update();
  EXPECT_EQ(*os::Identify(temp_ / kGpuFile), *written);
  for (const char* spoilt : {"", "{", R"({"kind": "k8s.device-plugin.nvidia.com/gpu"})"}) {
    std::filesystem::remove(temp_ / kGpuFile);
    if (*spoilt != '\0') temp_.Write(kGpuFile, spoilt);
    AwaitChange();
    EXPECT_THAT(Update().devices, SizeIs(8));
    EXPECT_THAT(OnDisk(), SizeIs(8));
    EXPECT_THAT(Problems(), ElementsAre(Field(&Condition::reason, Reason::kCdiFileReplaced)));
    AwaitChange();
    Update();
    EXPECT_THAT(Problems(), IsEmpty());
  }
}

TEST_F(CdiFilesTest, AnotherProgramsFileIsLeftAlone) {
  FillEightH100(node_);
  temp_.Write(kGpuFile, R"({"kind": "example.org/gpu"})");
  EXPECT_THAT(Update().devices, IsEmpty());
  EXPECT_THAT(Problems(), ElementsAre(Field(&Condition::message, HasSubstr("example.org/gpu"))));
  EXPECT_THAT(temp_.Read(kGpuFile), HasSubstr("example.org/gpu"));
}

// As in a rollout of another --device-id-strategy.
TEST_F(CdiFilesTest, TwoInstancesWithDifferentNamesKeepEachOthers) {
  FillEightH100(node_);
  const auto second = Instance();
  const auto update_both = [&] {
    settings_.plugin.device_id_strategy = config::DeviceIdStrategy::kUuid;
    EXPECT_THAT(Update(*files_)->devices, SizeIs(8));
    settings_.plugin.device_id_strategy = config::DeviceIdStrategy::kIndex;
    EXPECT_THAT(Update(*second)->devices, SizeIs(8));
  };
  update_both();
  EXPECT_THAT(OnDisk(), SizeIs(8)) << "the second one did not know of the first";
  AwaitChange();
  update_both();
  EXPECT_THAT(OnDisk(), AllOf(SizeIs(16), IsSupersetOf({std::string("0"), Uuid(0)})));
  const auto written = os::Identify(temp_ / kGpuFile);
  for (int i = 0; i < 2; ++i) {
    AwaitChange();
    update_both();
    node_.machine.indices_valid = !node_.machine.indices_valid;  // both look at everything again
    update_both();
    temp_.Write("cdi/notes.txt", "another change");
  }
  EXPECT_EQ(*os::Identify(temp_ / kGpuFile), *written);
}

// Otherwise the two would overwrite each other for ever.
TEST_F(CdiFilesTest, OtherContentForTheSameNamesStays) {
  FillEightH100(node_);
  Update();
  const auto second = Instance();
  settings_.cdi.hook_path = "/opt/nvidia-ctk";
  Update(*second);
  const std::string theirs = temp_.Read(kGpuFile);
  EXPECT_THAT(theirs, HasSubstr("/opt/nvidia-ctk"));
  settings_.cdi.hook_path = "/usr/bin/nvidia-ctk";
  AwaitChange();
  EXPECT_THAT(Update().devices, SizeIs(8));
  EXPECT_EQ(temp_.Read(kGpuFile), theirs);
}

TEST_F(CdiFilesTest, AStartBesideAnotherInstanceTakesNothingFromIt) {
  FillEightH100(node_);
  node_.files.Device("/dev/gdrdrv", 235, 0);
  settings_.plugin.gdrcopy_enabled = true;
  Update();
  settings_.plugin.gdrcopy_enabled = false;
  settings_.plugin.device_id_strategy = config::DeviceIdStrategy::kIndex;
  const auto beside = Instance();
  beside->set_another_serves(true);
  Update(*beside);
  EXPECT_THAT(OnDisk(), SizeIs(16));
  EXPECT_THAT(OnDisk(kGdrCopyFile), SizeIs(1));
  Update(*Instance());
  EXPECT_THAT(OnDisk(), SizeIs(8)) << "it is alone";
  EXPECT_FALSE(std::filesystem::exists(temp_ / kGdrCopyFile));
}

TEST_F(CdiFilesTest, InstancesWriteInTurn) {
  FillEightH100(node_);
  std::filesystem::create_directory(temp_ / "cdi");
  {
    const auto lock = os::FileLock::OfDirectory(temp_ / "cdi");
    EXPECT_EQ(Update(*files_), nullptr);
    EXPECT_THAT(OnDisk(), IsEmpty());
    AwaitChange();
  }
  EXPECT_NE(Update(*files_), nullptr);
  EXPECT_THAT(OnDisk(), SizeIs(8));

  const auto hangs = os::FileLock::OfDirectory(temp_ / "cdi");
  node_.machine.gpus.pop_back();
  int tries = 1;
  while (Update(*files_) == nullptr && tries < 100) ++tries;
  EXPECT_EQ(tries, 20);
  EXPECT_THAT(OnDisk(), SizeIs(7));
}

TEST_F(CdiFilesTest, WithoutACdiStrategyNothingIsWrittenOrReported) {
  FillEightH100(node_);
  temp_.Write("cdi", "a file");
  Update();
  settings_.plugin.device_list_strategies = {DeviceListStrategy::kEnvvar};
  EXPECT_THAT(Update().devices, IsEmpty());
  EXPECT_THAT(Problems(), IsEmpty());
}

}  // namespace
}  // namespace ndp::cdi
