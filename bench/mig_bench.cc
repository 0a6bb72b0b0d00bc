// Plans a node of 8 A100, each with 7 instances of which pods hold 3. Target: under 10 ms.
#include <benchmark/benchmark.h>

#include "maintenance/mig_plan.h"
#include "testing/mig_gpus.h"

namespace ndp::maintenance {
namespace {

void BM_PlanNode(benchmark::State& state, const std::vector<config::MigDeviceCount>& devices) {
  inventory::MachineState machine{.platform = inventory::Platform::kNvml};
  std::vector<ledger::Holder> holders;
  for (unsigned index = 0; index < 8; ++index) {
    inventory::Gpu& gpu = machine.gpus.emplace_back();
    gpu.index = index;
    gpu.uuid = std::to_string(index);
    gpu.memory_bytes = std::uint64_t{40} << 30;
    gpu.mig_mode = {true, true};
    nvml::MigSetup setup{A100Profiles()};
    for (unsigned id = 0; id < 7; ++id) {
      setup.instances.push_back({id, setup.profiles[0].id, {id, 1}, {1}});
      if ((id + index) % 7 < 3) holders.push_back({{"", gpu.uuid, id}, "pod"});
    }
    gpu.mig_setup = setup;
  }
  const config::MigLayout layout{.entries = {{.enabled = true, .devices = devices}}};
  for (auto _ : state) {
    const auto plan = PlanMig(layout, config::MigStrategy::kMixed, machine, holders, {});
    if (!plan.ok() || plan->gpus.size() != 8 || plan->gpus[0].done()) {
      state.SkipWithError("no plan");
      break;
    }
  }
}
BENCHMARK_CAPTURE(BM_PlanNode, balanced, {{"1g.5gb", 1, 2}, {"2g.10gb", 2, 1}, {"3g.20gb", 3, 1}})
    ->Unit(benchmark::kMillisecond);
// Small instances of several kinds can be placed in many ways.
BENCHMARK_CAPTURE(BM_PlanNode, small, {{"1g.5gb", 1, 2}, {"1g.5gb+me", 1, 1}, {"1g.10gb", 1, 1}})
    ->Unit(benchmark::kMillisecond);

}  // namespace
}  // namespace ndp::maintenance
