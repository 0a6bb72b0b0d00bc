#include "status/config_diff.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "doc/json.h"

namespace ndp::status {
namespace {

// Devices GPU-<first> and so on.
resources::Resource Offered(std::string name, int count, int replicas = 0, int first = 0) {
  resources::Resource resource{.name = std::move(name)};
  for (int i = first; i < first + count; ++i) {
    resource.devices.push_back({.uuid = "GPU-" + std::to_string(i), .replicas = replicas});
  }
  return resource;
}

TEST(ConfigDiffTest, EachResourceThatChangesHasALine) {
  const resources::Resources now{.resources = {Offered("nvidia.com/gpu", 8), Offered("other", 2),
                                               Offered("same", 1), Offered("shared", 1, 4)}};
  const resources::Resources next{.resources = {Offered("nvidia.com/gpu", 8, 4), Offered("new", 1),
                                                Offered("other", 2, 0, 1), Offered("same", 1)}};
  resources::PodDevices held;
  held.Add("nvidia.com/gpu", "GPU-0", "a");
  held.Add("nvidia.com/gpu", "GPU-1", "a");
  held.Add("same", "GPU-0", "a");
  held.Add("shared", "GPU-0::0", "b");
  held.Add("shared", "GPU-0::1", "c");
  const ConfigDiff diff{.resources = ResourceChanges(now, next, held, {}, false)};
  EXPECT_EQ(ConfigDiffText(diff),
            "new: new, 1 device\n"
            "nvidia.com/gpu: 8 devices → 32 (4 replicas each); 1 pod holds removed devices\n"
            "other: 2 devices → 2 other\n"
            "shared: removed; 2 pods hold its devices\n");
}

// Two GPUs, or those from `first` on.
resources::Resources Shared(bool by_mps, int replicas = 4, const char* name = "gpu",
                            int first = 0) {
  resources::Resource resource = Offered(name, 2 - first, replicas, first);
  for (resources::Device& device : resource.devices) {
    device.gpu_uuid = device.uuid;
    if (by_mps) {
      device.mps = {.memory_mib = 2400U / static_cast<unsigned>(replicas),
                    .percent = 100 / replicas};
    }
  }
  return {.resources = {resource}};
}

TEST(ConfigDiffTest, TheStepDependsOnWhetherTheChangeWaitsForPods) {
  using enum ledger::ClaimedDevice::Kind;
  const ledger::Holder pod{{"gpu", "GPU-1"}, "a", "", kReplica};
  const ledger::Holder claim{{"", "GPU-1"}, "a", "claim", kReplica};
  const ledger::Holder whole_pod{{"gpu", "GPU-1"}, "a", "", kWhole};
  const ledger::Holder memory{{"", "GPU-1"}, "a", "claim", kMemory};
  const resources::Resources whole = Shared(false, 0), sliced = Shared(false), mps = Shared(true);
  const struct {
    const char* what;
    resources::Resources now, next;
    ledger::Holder holder;
    std::size_t pods;
    std::string step;  // its first word
    bool ends_memory_shares = false;
  } rows[] = {
      {"to MPS", sliced, mps, pod, 1, "after"},
      {"from MPS", mps, sliced, claim, 1, "after"},
      {"other replicas", mps, Shared(true, 6), pod, 0, ""},
      {"to shares", whole, sliced, whole_pod, 1, "drain"},
      {"to whole GPUs", mps, whole, claim, 1, "drain"},
      {"undoing a change that waits", sliced, whole, whole_pod, 1, ""},
      {"a renamed resource", sliced, Shared(false, 4, "other"), pod, 0, "drain"},
      {"claims ignore its name", sliced, Shared(false, 4, "other"), claim, 0, ""},
      {"but MPS does not", mps, Shared(true, 4, "other"), claim, 0, "drain"},
      {"a GPU joins MPS", Shared(true, 4, "gpu", 1), mps, pod, 0, "drain"},
      {"a free GPU is excluded", mps, Shared(true, 4, "gpu", 1), pod, 0, ""},
      {"memory shares end", whole, whole, memory, 1, "drain", true},
  };
  for (const auto& row : rows) {
    SCOPED_TRACE(row.what);
    const auto changes =
        ResourceChanges(row.now, row.next, {}, {&row.holder, 1}, row.ends_memory_shares);
    ASSERT_FALSE(changes.empty());
    EXPECT_EQ(changes.front().pods_of_other_sharing, row.pods);
    EXPECT_EQ(changes.front().next_step.substr(0, 5), row.step);
  }
  EXPECT_TRUE(ResourceChanges(whole, whole, {}, {&memory, 1}, false).empty());
}

TEST(ConfigDiffTest, AChangedShareIsShown) {
  const auto text = [](const resources::Resources& now, const resources::Resources& next) {
    return ConfigDiffText({.resources = ResourceChanges(now, next, {}, {}, false)});
  };
  EXPECT_EQ(text(Shared(true, 6), Shared(true, 8)),
            "gpu: 12 devices → 16 (8 replicas each); each share: 400 MiB and 16% compute → 300 MiB "
            "and 12% compute\n");
  resources::Resources limited = Shared(false);
  for (resources::Device& device : limited.resources[0].devices) device.share_limit_mib = 512;
  EXPECT_EQ(text(Shared(false), limited),
            "gpu: 8 devices (4 replicas each); each share: no memory limit → 512 MiB\n");
  EXPECT_EQ(text(Shared(true), limited),
            "gpu: 8 devices (4 replicas each); MPS → time-slicing; each share: 600 MiB and 25% "
            "compute → 512 MiB\n");
}

TEST(ConfigDiffTest, SettingsAreShort) {
  ConfigDiff diff;
  diff.resources.emplace();
  EXPECT_EQ(ConfigDiffText(diff), "nothing would change\n");
  diff.settings = doc::ParseJson(R"({
      "device-list-strategy": {"value": ["envvar", "cdi-cri"], "was": ["envvar"]},
      "mps-root": {"value": "/run/mps", "origin": "default", "was": ""}})")
                      .value();
  EXPECT_EQ(ConfigDiffText(diff),
            "device-list-strategy: envvar → envvar,cdi-cri\nmps-root: none → /run/mps\n");
}

TEST(ConfigDiffTest, SharingIsInWords) {
  ConfigDiff diff;
  diff.resources.emplace();
  diff.settings = doc::ParseJson(R"({"sharing": {
      "was": {"strategy": "none", "failRequestsGreaterThanOne": false, "resources": []},
      "value": {"strategy": "time-slicing", "failRequestsGreaterThanOne": false, "resources": [
        {"name": "nvidia.com/gpu", "offeredAs": "nvidia.com/gpu", "devices": "all", "replicas": 4,
         "origin": "line 3", "memoryLimit": 3221225472}]}}})")
                      .value();
  EXPECT_EQ(ConfigDiffText(diff),
            "sharing: none → time-slicing (nvidia.com/gpu: 4 shares, 3 GiB each)\n");
}

}  // namespace
}  // namespace ndp::status
