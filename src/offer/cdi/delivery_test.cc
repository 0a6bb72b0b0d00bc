#include "cdi/delivery.h"

#include <gtest/gtest.h>

#include <functional>

#include "cdi/cuda_compat.h"

namespace ndp::cdi {
namespace {

// containerd 2, with NVIDIA's runtime as its default.
NodeFacts NodeWithToolkit() {
  return {.platform = inventory::Platform::kNvml,
          .sees_node = true,
          .runtime = {.name = "containerd",
                      .cdi = Fact::kYes,
                      .has_nvidia = Fact::kYes,
                      .nvidia_is_default = Fact::kYes},
          .toolkit = {.has_runtime = Fact::kYes,
                      .accepts_variable = Fact::kYes,
                      .has_hook = Fact::kYes,
                      .hook = HookProgram()},
          .injected = Fact::kYes,
          .reads_cdi_directory = Fact::kYes};
}

TEST(ChooseDeliveryTest, AutoTakesTheFirstWayThatWorks) {
  using Change = std::function<void(NodeFacts&)>;
  const Change runc = [](NodeFacts& it) { it.runtime.nvidia_is_default = Fact::kNo; };
  const Change no_class = [](NodeFacts& it) { it.injected = Fact::kNo; };
  const Change no_cdi = [](NodeFacts& it) { it.runtime.cdi = Fact::kNo; };
  const Change of_operator = [](NodeFacts& it) { it.toolkit.knows_only_all = true; };
  const struct {
    std::vector<Change> changes;
    const char* strategy;
  } rows[] = {
      {{}, "envvar"},
      {{[](NodeFacts& it) { it.toolkit.needs_own_cdi_files = true; }}, "envvar"},
      {{[](NodeFacts& it) { it.toolkit.accepts_variable = Fact::kNo; }}, "cdi-mounts"},
      {{of_operator}, "cdi-mounts"},
      {{of_operator, runc, no_cdi}, "driver-mounts"},
      {{runc}, "cdi-mounts"},
      {{runc, no_cdi}, "envvar"},
      {{runc, no_cdi, [](NodeFacts& it) { it.runtime.nvidia_was_default = true; }},
       "driver-mounts"},
      {{runc, no_class, [](NodeFacts& it) { it.toolkit.has_hook = Fact::kNo; }}, "driver-mounts"},
      {{no_class, [](NodeFacts& it) { it.runtime = {}; }}, "driver-mounts"},
      {{runc, [](NodeFacts& it) { it.platform = inventory::Platform::kTegra; }},
       "cdi-annotations, cdi-cri"},
  };
  config::Settings settings;
  settings.plugin.device_list_strategies = {config::DeviceListStrategy::kAuto};
  int number = 0;
  for (const auto& row : rows) {
    SCOPED_TRACE(number++);
    NodeFacts facts = NodeWithToolkit();
    for (const Change& change : row.changes) change(facts);
    const Delivery delivery = ChooseDelivery(settings, facts);
    EXPECT_EQ(delivery.name(), row.strategy);
    EXPECT_TRUE(delivery.Lacks().empty());
  }
}

TEST(ChooseDeliveryTest, AutoPrefersCdiOnlyIfItAppliesAMemoryLimit) {
  using config::Settings;
  const struct {
    const char* what;
    std::function<void(Settings&, NodeFacts&)> change;
    const char* strategy;
  } rows[] = {
      {"the usual case", [](Settings&, NodeFacts&) {}, "cdi-mounts"},
      {"no limit", [](Settings& s, NodeFacts&) { s.sharing.resources[0].memory_limit.reset(); },
       "envvar"},
      {"the limit of MPS",
       [](Settings& s, NodeFacts&) { s.sharing.strategy = config::SharingStrategy::kMps; },
       "envvar"},
      {"a limit in the fallback of MPS",
       [](Settings& s, NodeFacts&) {
         const config::Sharing sliced = s.sharing;
         s.sharing.strategy = config::SharingStrategy::kMps;
         s.sharing.fallback.push_back(sliced);
       },
       "cdi-mounts"},
      {"only claims have limits",
       [](Settings& s, NodeFacts&) {
         s.sharing.resources.clear();
         s.dra.memory_shares = true;
       },
       "envvar"},
      {"a disabled hook",
       [](Settings& s, NodeFacts&) { s.cdi.disabled_hooks.emplace(kMemoryLimitsHook); }, "envvar"},
      {"an old toolkit",
       [](Settings&, NodeFacts& f) { f.toolkit.hook = HookProgram{.lacks = {kMemoryLimitsHook}}; },
       "envvar"},
      {"no shell",
       [](Settings&, NodeFacts& f) { f.toolkit.hook = HookProgram{.host_has_shell = false}; },
       "envvar"},
      {"CDI is off", [](Settings&, NodeFacts& f) { f.runtime.cdi = Fact::kNo; }, "envvar"},
      {"no runtime has answered", [](Settings&, NodeFacts& f) { f.runtime = {}; }, "envvar"},
      {"Tegra", [](Settings&, NodeFacts& f) { f.platform = inventory::Platform::kTegra; },
       "envvar"},
      {"a configured strategy",
       [](Settings& s, NodeFacts&) {
         s.plugin.device_list_strategies = {config::DeviceListStrategy::kEnvvar};
       },
       "envvar"},
  };
  for (const auto& row : rows) {
    Settings settings;
    settings.plugin.device_list_strategies = {config::DeviceListStrategy::kAuto};
    settings.sharing.strategy = config::SharingStrategy::kTimeSlicing;
    settings.sharing.resources.emplace_back().memory_limit = 1U << 30U;
    NodeFacts facts = NodeWithToolkit();
    row.change(settings, facts);
    EXPECT_EQ(ChooseDelivery(settings, facts).name(), row.strategy) << row.what;
  }
}

TEST(CompatDirectoryTest, IsOnlyForListedGpusAndBranches) {
  const struct {
    unsigned brand;
    int major;
    const char *driver, *directory;
  } rows[] = {
      {2, 8, "535.261.03", "/usr/local/cuda-13/compat"},
      {14, 9, "570.86.15", "/usr/local/cuda-13/compat"},
      {14, 9, "550.163.01", "/usr/local/cuda-13.0/compat"},
      {14, 9, "560.35.03", ""},
      {14, 9, "580.65.06", ""},
      {5, 8, "570.86.15", ""},  // GeForce
      {0, 8, "570.86.15", ""},
      {2, 7, "570.86.15", ""},  // V100
  };
  for (const auto& row : rows) {
    inventory::MachineState machine;
    machine.driver.driver_version = row.driver;
    machine.gpus.emplace_back().brand = row.brand;
    machine.gpus.back().compute_capability = {row.major, 0};
    EXPECT_EQ(CompatDirectory(machine), row.directory) << row.brand << " " << row.driver;
  }
}

}  // namespace
}  // namespace ndp::cdi
