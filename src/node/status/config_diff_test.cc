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
  const ConfigDiff diff{.resources = ResourceChanges(now, next, held)};
  EXPECT_EQ(ConfigDiffText(diff),
            "new: new, 1 device\n"
            "nvidia.com/gpu: 8 devices → 32 (4 replicas each); 1 pod holds removed devices\n"
            "other: 2 devices → 2 other\n"
            "shared: removed; 2 pods hold its devices\n");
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
