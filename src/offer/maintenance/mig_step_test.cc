#include "maintenance/mig_step.h"

#include <gtest/gtest.h>

#include <cstdint>
#include <expected>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "testing/manual_clock.h"
#include "testing/test_mig_machine.h"

namespace ndp::maintenance {
namespace {

// A GPU in persistence mode. `calls` lists what was done to it, and `failures` makes calls fail.
class MigStepTools final : public GpuTools {
 public:
  const Clock& clock() const override { return time; }
  const std::string& pci_bus_id() const override { return gpu.pci_bus_id; }
  Result<std::shared_ptr<nvml::Driver>> OpenDriver() override {
    calls += calls.empty() ? "open" : ", open";
    return std::shared_ptr<nvml::Driver>(std::make_shared<Session>(*this));
  }
  Result<ResetRecord> ReadRecord() override { return record; }
  Status ChangeRecord(const std::function<Status(ResetRecord&)>& change) override {
    return change(record);
  }
  Result<bool> HasPersistence() override { return true; }
  Status SetPersistence(bool on) override {
    calls += on ? ", persistence on" : ", persistence off";
    return {};
  }
  Status ResetGpu() override { return Error(Code::kInternal, "unexpected"); }
  Status EndIdleMps() override { return {}; }

  ManualClock time;
  nvml::Gpu gpu;
  std::string calls;
  std::map<std::string, int> failures;
  bool failure_empties_instance = false;
  ResetRecord record;

 private:
  class Session final : public nvml::Driver {
   public:
    explicit Session(MigStepTools& tools) : tools_(tools) {}
    ~Session() override { tools_.calls += ", close"; }

    nvml::Reply<nvml::Gpu> ReadGpu(unsigned) override { return tools_.gpu; }
    nvml::Reply<Identity> Identify(const std::string&) override { return Identity(); }
    nvml::Reply<> SetMigMode(const std::string&, bool on) override {
      return Call(on ? "MIG on" : "MIG off");
    }
    nvml::Reply<> CreateGpuInstance(const std::string&, const nvml::GpuInstance& made) override {
      return Call("create " + std::to_string(made.compute_slices.at(0)) + "g");
    }
    nvml::Reply<> DestroyGpuInstance(const std::string&, unsigned id) override {
      for (nvml::GpuInstance& each : (*tools_.gpu.mig_setup)->instances) {
        if (each.id == id && tools_.failure_empties_instance) each.compute_slices.clear();
      }
      return Call("destroy " + std::to_string(id));
    }

    nvml::Reply<nvml::DriverInfo> Info() override { return Unused(); }
    nvml::Reply<unsigned> DeviceCount() override { return Unused(); }
    nvml::Reply<std::uint64_t> UsedMemory(const std::string&) override { return Unused(); }
    nvml::Reply<nvml::HealthSample> Sample(const std::string&) override { return Unused(); }
    nvml::Reply<int> RecoveryAction(const std::string&) override { return Unused(); }
    nvml::Reply<> SetComputeMode(const std::string&, nvml::ComputeMode) override {
      return Unused();
    }
    nvml::Reply<int> CommonAncestor(const std::string&, const std::string&) override {
      return Unused();
    }
    nvml::Reply<std::vector<nvml::NvLink>> ActiveLinks(const std::string&) override {
      return Unused();
    }
    nvml::Reply<std::unique_ptr<nvml::EventSource>> OpenEvents() override { return Unused(); }
    const std::filesystem::path& library() const override { return library_; }

   private:
    static std::unexpected<nvml::Failure> Unused() { return std::unexpected(nvml::Failure()); }
    nvml::Reply<> Call(const std::string& name) {
      tools_.calls += ", " + name;
      if (!tools_.failures.contains(name)) return {};
      return std::unexpected(nvml::Failure{tools_.failures.at(name), name});
    }

    MigStepTools& tools_;
    std::filesystem::path library_;
  };
};

GpuPlan PlanOfOneGpu(const inventory::Gpu& gpu, const std::string& layout = "all-7g.40gb",
                     const std::vector<ledger::Holder>& holders = {}) {
  return PlanMig(TestMigLayout(layout).value(), config::MigStrategy::kMixed, TestMachine({gpu}),
                 holders, {})
      .value()
      .gpus.at(0);
}

TEST(MigStepTest, AStepDestroysThenSetsTheModeAndThenCreates) {
  const struct {
    inventory::Gpu gpu;
    int capability;
    const char *layout, *calls;
  } rows[] = {
      {TestA100InHalves(0), 8, "all-7g.40gb", "open, destroy 1, destroy 2, create 7g, close"},
      {TestA100InHalves(0), 9, "all-disabled", "open, destroy 1, destroy 2, MIG off, close"},
      {TestA100(0), 9, "all-7g.40gb", "open, MIG on, close, open, create 7g, close"},
      // On Ampere the new mode resets the GPU, so nothing else may have it open.
      {TestA100(0), 8, "all-enabled",
       "open, close, persistence off, open, MIG on, close, persistence on"},
  };
  for (auto row : rows) {
    row.gpu.compute_capability = {row.capability, 0};
    MigStepTools tools;
    tools.gpu = row.gpu;
    EXPECT_TRUE(RunMigStep(PlanOfOneGpu(row.gpu, row.layout), tools).ok());
    EXPECT_EQ(tools.calls, row.calls);
  }
}

TEST(MigStepTest, AStepLeavesAGpuAloneThatHasChangedSinceThePlan) {
  const struct {
    const char* what;
    void (*change)(nvml::Gpu&);
  } rows[] = {
      {"another GPU", [](auto& gpu) { gpu.uuid = "GPU-1"; }},
      {"another mode", [](auto& gpu) { gpu.mig_mode->pending = false; }},
      {"another device", [](auto& gpu) { gpu.mig_devices[0].uuid = "MIG-new"; }},
      {"another instance", [](auto& gpu) { (*gpu.mig_setup)->instances[0].id = 3; }},
  };
  for (const auto& row : rows) {
    MigStepTools tools;
    tools.gpu = TestA100InHalves(0);
    row.change(tools.gpu);
    EXPECT_FALSE(RunMigStep(PlanOfOneGpu(TestA100InHalves(0)), tools).ok()) << row.what;
    EXPECT_EQ(tools.calls, "open, close") << row.what;
  }
}

TEST(MigStepTest, AFailureEndsTheStepAndAnInstanceThatRemainsKeepsItsDevice) {
  const struct {
    const char* failing;
    int status;
    bool empties;
    Code code;
    const char* calls;
  } rows[] = {
      {"destroy 1", nvml::kInUse, false, Code::kUnavailable, "open, destroy 1, close, open, close"},
      {"destroy 1", nvml::kInUse, true, Code::kUnavailable,
       "open, destroy 1, close, open, create 3g, close"},
      {"create 7g", nvml::kUnknown, false, Code::kInternal,
       "open, destroy 1, destroy 2, create 7g, close"},
  };
  for (const auto& row : rows) {
    MigStepTools tools;
    tools.gpu = TestA100InHalves(0);
    tools.failures[row.failing] = row.status;
    tools.failure_empties_instance = row.empties;
    const Status result = RunMigStep(PlanOfOneGpu(TestA100InHalves(0)), tools);
    ASSERT_FALSE(result.ok());
    EXPECT_EQ(result.error().code(), row.code);
    EXPECT_EQ(tools.calls, row.calls);
  }
}

TEST(MigStepTest, AStepHasWorkedIfTheScanShowsExactlyItsInstances) {
  // A pod holds the second half, so only the first one changes.
  const GpuPlan plan =
      PlanOfOneGpu(TestA100InHalves(0), TestMigEntry("2g.10gb: 1"), {{{"", "GPU-0", 2, 0}, "job"}});
  const nvml::GpuInstance held{2, 9, {4, 4}, {3}};
  const nvml::GpuInstance made{5, 14, {0, 2}, {2}};
  const struct {
    const char* what;
    GpuInstances instances;
    bool worked = false;
    bool pending = true;
  } rows[] = {
      {"as planned", {made, held}, true},
      {"nothing was created", {held}},
      {"the pod's device is gone", {made}},
      {"in another place", {{5, 14, {2, 2}, {2}}, held}},
      {"without a device", {{5, 14, {0, 2}, {}}, held}},
      {"MIG mode ends with the next reset", {made, held}, false, false},
  };
  for (const auto& row : rows) {
    inventory::Gpu gpu = TestA100(0, row.instances);
    gpu.mig_mode->pending = row.pending;
    EXPECT_EQ(VerifyMigStep(plan, TestMachine({gpu})).ok(), row.worked) << row.what;
  }
  EXPECT_FALSE(VerifyMigStep(plan, TestMachine({})).ok());
}

}  // namespace
}  // namespace ndp::maintenance
