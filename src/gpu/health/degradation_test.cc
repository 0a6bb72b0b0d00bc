#include "health/degradation.h"

#include <gtest/gtest.h>

#include "testing/temp_dir.h"

namespace ndp::health {
namespace {

class DegradationTest : public testing::Test {
 protected:
  // The reasons after these polls, which are 30 s apart.
  std::string After(int polls, unsigned replays_in_each = 0) {
    for (int i = 0; i < polls; ++i) {
      *probe_.sample.pcie_replays += replays_in_each;
      gpu_.OnPoll(probe_, context_, now_ += std::chrono::seconds(30));
    }
    std::string reasons;
    for (const Condition& each : gpu_.conditions("GPU-a", {})) reasons += each.reason.name();
    return reasons;
  }

  ProbeResult probe_{.sample = {.pcie_replays = 5000}, .nvlinks = {.complete = true}};
  DegradationContext context_;
  Degradation gpu_;
  MonoTime now_;
};

TEST_F(DegradationTest, ACardWithoutABridgeIsFineUnlessItHadOne) {
  context_.peer_nvlinks = 12;
  EXPECT_EQ(After(9), "");
  probe_.nvlinks.up = 12;
  EXPECT_EQ(After(1), "");
  probe_.nvlinks.up = 8;
  EXPECT_EQ(After(2), "");
  EXPECT_EQ(After(1), "NvLinkDown");
}

TEST_F(DegradationTest, LinksAreCountedAfterAStartAResetAndALoss) {
  const auto counts_in_a_row = [this] {
    int polls = 0;
    for (; polls < 20 && gpu_.WantsLinks(); ++polls) After(1);
    return polls;
  };
  probe_.nvlinks.up = 12;
  EXPECT_EQ(counts_in_a_row(), kPollsInARow);
  gpu_.OnReset();
  EXPECT_EQ(counts_in_a_row(), kPollsInARow);
  probe_.nvlinks.up = 8;
  After(1);
  EXPECT_EQ(counts_in_a_row(), 20);
}

TEST_F(DegradationTest, LinksMayTrainAfterABoot) {
  context_ = {.peer_nvlinks = 18, .switched = true};
  probe_.sample.fabric = {.state = nvml::FabricState::kInProgress};
  EXPECT_EQ(After(9), "");
  probe_.sample.fabric->state = nvml::FabricState::kCompleted;
  EXPECT_EQ(After(2), "");
  EXPECT_EQ(After(1), "NvLinkDown");
}

TEST_F(DegradationTest, OnlyLinksBesideAnNvSwitchMustComeUp) {
  probe_.nvlinks.down = 12;
  EXPECT_EQ(After(9), "");
  context_ = {.switched = true, .nvlinks_off = true, .node_has_nvswitch = true};
  EXPECT_EQ(After(9), "") << "MIG mode";
  context_.nvlinks_off = false;
  EXPECT_EQ(After(3), "NoNvLinks");
  probe_.nvlinks.down = 0;
  EXPECT_EQ(After(3), "") << "a card for the console has no links";
}

TEST_F(DegradationTest, HeatCountsOnADesktopCardOnlyBesideACoolOne) {
  probe_.sample.clock_reasons = 0x21;
  EXPECT_EQ(After(9), "") << "it is idle";
  probe_.sample.clock_reasons = 0x24;
  EXPECT_EQ(After(3), "ThermalSlowdown");
  context_.desktop_card = true;
  EXPECT_EQ(After(3), "");
  context_.peer_stays_cool = true;
  EXPECT_EQ(After(3), "ThermalSlowdown");
}

TEST_F(DegradationTest, APowerBrakeIsNotHeat) {
  probe_.sample.clock_reasons = 0xA0;
  EXPECT_EQ(After(3), "HardwareSlowdown");
}

TEST_F(DegradationTest, MemoryMustStayInUseForThreePollsWithoutAPod) {
  context_.unused = true;
  probe_.sample.use.memory_used_mib = 1023;
  EXPECT_EQ(After(9), "");
  probe_.sample.use.memory_used_mib = 14800;
  EXPECT_EQ(After(2), "");
  gpu_.OnUsed();  // a pod that came and went between two polls
  EXPECT_EQ(After(2), "");
  EXPECT_EQ(After(1), "LeftoverMemory");
  gpu_.OnUsed();
  context_.unused = false;
  EXPECT_EQ(After(9), "LeftoverMemory") << "a new pod does not free it";
  probe_.sample.use.memory_used_mib = 0;
  EXPECT_EQ(After(1), "");
}

TEST_F(DegradationTest, ADesktopKeepsItsMemoryWhileTheScreenIsOff) {
  context_.unused = true;
  probe_.sample.use.memory_used_mib = 3534;
  for (const bool active : {true, false}) {
    probe_.display_active = active;
    EXPECT_EQ(After(9), "");
  }
}

TEST_F(DegradationTest, TheSramThresholdLastsOverPollsThatDoNotReadIt) {
  probe_.sram_threshold_exceeded = true;
  EXPECT_EQ(After(1), "SramThresholdExceeded");
  probe_.sram_threshold_exceeded.reset();
  EXPECT_EQ(After(9), "SramThresholdExceeded");
}

TEST_F(DegradationTest, ReadsEachPartOfTheFabricsMask) {
  probe_.sample.fabric = {.state = nvml::FabricState::kCompleted};
  for (const unsigned bad : {0x1A9U, 0x1A6U, 0x19AU, 0x16AU, 0x2AAU}) {
    probe_.sample.fabric_health = 0x51AA;
    EXPECT_EQ(After(3), "");
    probe_.sample.fabric_health = bad;
    EXPECT_EQ(After(3), "FabricDegraded") << bad;
  }
}

TEST_F(DegradationTest, OnlyPollsInARowCount) {
  for (const std::string_view reason : {"", "HardwareSlowdown"}) {
    for (const unsigned bits : {0U, 0x48U, 0x88U, 0U, 0U, 0x48U, 0U}) {
      probe_.sample.clock_reasons = bits;
      EXPECT_EQ(After(1), reason);
    }
    probe_.sample.clock_reasons = 0x8;
    EXPECT_EQ(After(3), "HardwareSlowdown");
  }
}

TEST_F(DegradationTest, ReplaysCountByTheirRate) {
  probe_.pcie = {.lanes = 16, .max_lanes = 16, .max_gigatransfers = 32};
  EXPECT_EQ(After(9, 15), "");
  EXPECT_EQ(After(3, 16), "PcieReplays");
  probe_.sample.pcie_replays = 0;  // a reset
  EXPECT_EQ(After(3), "");
}

TEST_F(DegradationTest, ANarrowSlotAndALowSpeedAreFine) {
  probe_.sample.use.load_percent = 90;
  TempDir dir;
  dir.Write("port/gpu/current_link_width", "8\n");
  dir.Write("port/gpu/max_link_width", "16\n");
  dir.Write("port/gpu/current_link_speed", "2.5 GT/s PCIe\n");
  dir.Write("port/gpu/max_link_speed", "16.0 GT/s PCIe\n");
  std::filesystem::create_directories(dir / "sys/bus/pci/devices");
  std::filesystem::create_symlink(dir / "port/gpu", dir / "sys/bus/pci/devices/0000:01:00.0");
  const auto with_port = [&](const char* lanes) {
    dir.Write("port/max_link_width", lanes);
    probe_.pcie = inventory::ReadPcieLink(os::HostFs(dir.path()), "0000:01:00.0");
    return After(3);
  };
  EXPECT_EQ(with_port("255\n"), "") << "nothing shows that it could be wider";
  EXPECT_EQ(probe_.pcie.max_gigatransfers, 16U);
  context_.peer_pcie_lanes = 16;
  EXPECT_EQ(with_port("8\n"), "");
  EXPECT_EQ(with_port("16\n"), "PcieLinkNarrow");
}

TEST_F(DegradationTest, AnIdleGpuMayUseFewerLanes) {
  TempDir dir;
  const std::string device = "sys/bus/pci/devices/0000:01:00.0/";
  dir.Write(device + "max_link_width", "16\n");
  const auto with = [&](unsigned load, const char* lanes, const char* speed) {
    dir.Write(device + "current_link_width", lanes);
    dir.Write(device + "current_link_speed", speed);
    probe_.sample.use.load_percent = load;
    probe_.pcie = inventory::ReadPcieLink(os::HostFs(dir.path()), "0000:01:00.0");
    return After(3);
  };
  EXPECT_EQ(with(90, "16\n", "8.0 GT/s PCIe\n"), "");
  EXPECT_EQ(with(0, "8\n", "2.5 GT/s PCIe\n"), "");
  EXPECT_EQ(with(90, "8\n", "2.5 GT/s PCIe\n"), "PcieLinkNarrow");
  EXPECT_EQ(with(0, "8\n", "2.5 GT/s PCIe\n"), "PcieLinkNarrow") << "a pause does not repair it";
  EXPECT_EQ(with(0, "16\n", "2.5 GT/s PCIe\n"), "");
  EXPECT_EQ(with(0, "8\n", "8.0 GT/s PCIe\n"), "PcieLinkNarrow");
}

TEST_F(DegradationTest, APowerLimitIsComparedWithThePeersAndTheMaximum) {
  struct Row {
    unsigned watts, most, of_peer;
    bool desktop;
    std::string_view reason;
  };
  for (const Row& row : {Row{420, 700, 700, false, ""},
                         {419, 700, 700, false, "PowerLimitLow"},
                         {210, 700, 210, false, ""},
                         {209, 700, 209, false, "PowerLimitLow"},
                         {200, 0, 200, false, ""},
                         {100, 450, 450, true, ""}}) {
    probe_.limits = {.power_milliwatts = row.watts * 1000};
    if (row.most != 0) probe_.limits.max_power_milliwatts = row.most * 1000;
    context_ = {.peer_power_milliwatts = row.of_peer * 1000, .desktop_card = row.desktop};
    EXPECT_EQ(After(3), row.reason) << row.watts;
  }
}

TEST_F(DegradationTest, ALowPowerLimitIsReadAgainAndOutlastsFailingQueries) {
  const nvml::SpeedLimits low{.power_milliwatts = 200'000, .max_power_milliwatts = 700'000};
  probe_.limits = low;
  EXPECT_EQ(After(1), "");
  EXPECT_TRUE(gpu_.WantsPeerLimits());
  probe_.limits = {};
  EXPECT_EQ(After(1), "");
  EXPECT_FALSE(gpu_.WantsPeerLimits() || gpu_.WantsOwnLimits());
  probe_.limits = low;
  EXPECT_EQ(After(3), "PowerLimitLow");
  EXPECT_TRUE(gpu_.WantsOwnLimits());
  EXPECT_FALSE(gpu_.WantsPeerLimits());
  probe_.limits = {};
  EXPECT_EQ(After(9), "PowerLimitLow");
}

TEST_F(DegradationTest, OnlyAGpuOfTheSameModelIsAPeerForPowerAndSpeed) {
  const inventory::Gpu small{{.name = "NVIDIA L4"}}, large{{.name = "NVIDIA H200"}};
  const DegradedRecord gen4{.pcie_generation = 4}, gen5{.pcie_generation = 5};
  const DegradationContext context = WithModelAndPeers(
      {}, small,
      {{.gpu = &small, .record = &gen4, .limits = {.power_milliwatts = 72'000}},
       {.gpu = &large, .record = &gen5, .limits = {.power_milliwatts = 700'000}}});
  EXPECT_EQ(context.peer_power_milliwatts, 72'000U);
  EXPECT_EQ(context.peer_pcie_generation, 4U);
}

TEST_F(DegradationTest, ALowClockCountsOnlyUnderFullLoadAndWithoutAnExplanation) {
  struct Row {
    unsigned clock;
    std::optional<unsigned> load;
    std::optional<std::uint64_t> reasons;
    bool vgpu;
    std::string_view reason;
  };
  probe_.limits.max_sm_clock_mhz = 2000;
  for (const Row& row : {Row{599, 90, 0, false, "ClockLow"},
                         {599, 100, 0x2, false, "ClockLow"},
                         {600, 100, 0, false, ""},
                         {599, 89, 0, false, ""},
                         {599, std::nullopt, 0, false, ""},
                         {599, 100, 0x1, false, ""},
                         {599, 100, 0x4, false, ""},
                         {599, 100, std::nullopt, false, ""},
                         {599, 100, 0, true, ""},
                         {0, 100, 0, false, ""}}) {
    gpu_ = Degradation();
    probe_.sample.use.sm_clock_mhz = row.clock;
    probe_.sample.use.load_percent = row.load;
    probe_.sample.clock_reasons = row.reasons;
    probe_.sample.vgpu = row.vgpu;
    EXPECT_EQ(After(3), row.reason) << row.clock << " MHz at " << row.load.value_or(0);
  }
}

TEST_F(DegradationTest, ALowClockOutlastsIdlenessButNotAReset) {
  probe_.limits.max_sm_clock_mhz = 1980;
  probe_.sample.clock_reasons = 0;
  const auto with = [&](unsigned load, std::optional<unsigned> clock) {
    probe_.sample.use.load_percent = load;
    probe_.sample.use.sm_clock_mhz = clock;
    return After(3);
  };
  EXPECT_EQ(with(100, 345), "ClockLow");
  EXPECT_EQ(with(0, std::nullopt), "ClockLow");
  EXPECT_EQ(with(0, 345), "ClockLow");
  EXPECT_EQ(with(5, 1980), "");
  EXPECT_EQ(with(100, 345), "ClockLow");
  gpu_.OnReset();
  EXPECT_EQ(After(0), "");
}

TEST_F(DegradationTest, ALinkIsSlowOnlyUnderFullLoadAndIfItsPortIsFaster) {
  TempDir dir;
  dir.Write("port/gpu/max_link_speed", "32.0 GT/s PCIe\n");
  std::filesystem::create_directories(dir / "sys/bus/pci/devices");
  std::filesystem::create_symlink(dir / "port/gpu", dir / "sys/bus/pci/devices/0000:01:00.0");
  const auto with = [&](unsigned load, const std::string& speed, const std::string& port) {
    dir.Write("port/gpu/current_link_speed", speed + " GT/s PCIe\n");
    dir.Write("port/max_link_speed", port + " GT/s PCIe\n");
    probe_.sample.use.load_percent = load;
    probe_.pcie = inventory::ReadPcieLink(os::HostFs(dir.path()), "0000:01:00.0");
    return After(3);
  };
  EXPECT_EQ(with(100, "2.5", "32.0"), "") << "nothing shows that it could be faster";
  EXPECT_EQ(with(100, "8.0", "32.0"), "");
  EXPECT_EQ(with(89, "5.0", "32.0"), "");
  EXPECT_EQ(with(90, "5.0", "32.0"), "PcieLinkSlow");
  EXPECT_EQ(gpu_.conditions("GPU-a", {}).at(0).message,
            "under full load, the PCIe link has generation 2 instead of 3");
  EXPECT_EQ(with(0, "2.5", "32.0"), "PcieLinkSlow") << "a pause does not repair it";
  EXPECT_EQ(with(0, "8.0", "32.0"), "");
  context_.peer_pcie_generation = 5;
  EXPECT_EQ(with(100, "16.0", "16.0"), "") << "its slot is slower";
  EXPECT_EQ(with(100, "16.0", "2.5"), "PcieLinkSlow") << "an emulated port proves nothing";
  context_.desktop_card = true;
  EXPECT_EQ(with(100, "16.0", "32.0"), "");
}

TEST_F(DegradationTest, AConfidentialGpuIsBlockedAtOnceUntilItIsKnownToBeReady) {
  EXPECT_EQ(After(3), "");
  gpu_.OnSample({.refuses_work = true});
  EXPECT_TRUE(gpu_.conditions("GPU-a", {}).at(0).blocks);
  EXPECT_EQ(After(9), "ConfidentialNotReady");
  gpu_.OnSample({.refuses_work = false});
  EXPECT_EQ(After(0), "");
}

// The selftest prints these conditions without a table that would add the step.
TEST_F(DegradationTest, AConditionHasTheNextStepOfItsReason) {
  const Degradation hot({.findings = {{"ThermalSlowdown", "it is hot"}}});
  EXPECT_EQ(hot.conditions("GPU-a", {}).at(0).next_step,
            "check the node's fans, its inlet temperature and the GPU's heat sink");
}

TEST_F(DegradationTest, AfterAResetOneGoodPollEndsAFinding) {
  context_ = {.peer_nvlinks = 18, .switched = true};
  probe_.sample.fabric = {.state = nvml::FabricState::kCompleted};
  probe_.sample.fabric_health = 0x1A9;
  EXPECT_EQ(After(3), "NvLinkDownFabricDegraded");
  gpu_.OnReset();
  probe_.sample.fabric->state = nvml::FabricState::kInProgress;
  EXPECT_EQ(After(3), "NvLinkDownFabricDegraded");
  probe_.sample.fabric->state = nvml::FabricState::kCompleted;
  probe_.nvlinks.up = 18;
  EXPECT_EQ(After(1), "FabricDegraded");
}

TEST_F(DegradationTest, AFindingBlocksOnlyIfTheSettingsSaySo) {
  const Degradation hot({.findings = {{"ThermalSlowdown", "it is hot"}}});
  EXPECT_FALSE(hot.conditions("GPU-a", {.thermal = config::Reaction::kWarn}).at(0).blocks);
  EXPECT_TRUE(hot.conditions("GPU-a", {.thermal = config::Reaction::kBlock}).at(0).blocks);
  EXPECT_TRUE(hot.conditions("GPU-a", {.thermal = config::Reaction::kIgnore}).empty());
}

}  // namespace
}  // namespace ndp::health
