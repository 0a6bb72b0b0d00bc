#include "selftest/survey.h"

#include <algorithm>
#include <set>

#include "inventory/pci_bus.h"
#include "labels/labels.h"
#include "nvml/dl_driver.h"
#include "selftest/child.h"
#include "selftest/temporary_plugin.h"

namespace ndp::selftest {
namespace {

void LetAPluginPoll(const SelftestOptions& options) {
  TemporaryPlugin plugin(options);
  if (!plugin.Start({.survey = true}).ok()) return;
  // Three answers at different times span a regular poll. GPM has values only after its second
  // sample, which is a second later.
  constexpr std::size_t kAnswerTimes = 3;
  constexpr Duration kUntilSecondSample = std::chrono::milliseconds(1500);
  std::set<WallTime> answers;
  const auto has_polled = [&](const report::NodeReport& node) {
    const auto is_polled = [](const report::GpuReport& gpu) { return gpu.use.has_value(); };
    if (std::ranges::none_of(node.gpus, is_polled)) {
      return std::ranges::any_of(node.conditions, &report::ConditionReport::blocks) ||
             (node.driver.platform != "nvml" && !node.resources.empty());
    }
    const auto answer = ParseWallTime(node.driver.last_answer);
    if (!node.driver.links_read || !answer) return false;
    if (answers.size() < kAnswerTimes) answers.insert(*answer);
    return answers.size() == kAnswerTimes && *answer - *answers.rbegin() >= kUntilSecondSample;
  };
  (void)plugin.AwaitStatus(has_polled, options.limit, "the polls");
}

// Only in a child. A plugin asks these only with some settings, or spreads them over many polls.
void AskTheRest(const SelftestOptions& options) {
  const os::HostFs host(options.common.host_root);
  config::Settings settings;
  settings.common = options.common;
  (void)host.Read(settings.gfd.machine_type_file);
  (void)labels::ReadHostFacts(settings);  // the plugin may have exited before it read them
  nvml::DlLoader loader(options.common.driver_root_ctr_path);
  loader.ReadMigSetups(true);
  loader.ReadUseDetails(true);
  const auto opened = loader.Open();
  if (!opened.ok()) return;
  nvml::Driver& driver = **opened;
  for (unsigned index = 0, count = driver.DeviceCount().value_or(0); index < count; ++index) {
    BeginStep("the queries of a GPU");
    const auto gpu = driver.ReadGpu(index);
    if (!gpu) continue;
    const std::string& pci = gpu->pci_bus_id;
    inventory::ReadPcieLink(host, pci);
    driver.Counters(pci);
    (void)driver.Sample(pci);
    driver.Processes(pci, WallTime());
    for (const nvml::MigDevice& mig : gpu->mig_devices) driver.MemoryOfMig(pci, mig.slot);
    driver.SramThresholdExceeded(pci);
    driver.DisplayActive(pci);
    for (auto links = driver.CountLinks(pci, {}); links.next != 0 && !links.complete;) {
      links = driver.CountLinks(pci, links);
    }
  }
}

}  // namespace

void Survey(const SelftestOptions& options) {
  LetAPluginPoll(options);
  (void)RunInChild(options.limit, [&] { AskTheRest(options); }, [](const doc::Value&) {});
}

}  // namespace ndp::selftest
