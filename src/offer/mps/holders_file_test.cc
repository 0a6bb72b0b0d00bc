#include "mps/holders_file.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <filesystem>
#include <set>
#include <string>

#include "resources/pod_devices.h"
#include "testing/temp_dir.h"

namespace ndp::mps {
namespace {

class WaitingGpusTest : public ::testing::Test {
 protected:
  using Gpus = std::set<std::string>;

  WaitingGpusTest() {
    settings_.plugin.socket_dir = settings_.common.host_root = dir_.path();
    dir_.Write("proc/sys/kernel/random/boot_id", "first\n");
    dir_.Write(".ndp-spare-v1.mark", "");
    dir_.Write(".ndp-holders", R"({"version": 1, "bootId": "first", "holders": [
        {"uid": "pod", "gpu": "GPU-0", "pipe": ""},
        {"uid": "claim", "gpu": "GPU-1", "pipe": ""},
        {"uid": "pod", "gpu": "GPU-2", "pipe": "nvidia.com/gpu"},
        {"uid": "deleted", "gpu": "GPU-3", "pipe": ""},
        {"uid": "pod", "gpu": "GPU-not-shared", "pipe": ""}]})");
    dir_.Write(".ndp-claims", R"({"version": 1, "claims": [{"uid": "claim"}]})");
    dir_.Write(resources::kCheckpoint, R"({"Data": {"PodDeviceEntries": [
        {"PodUID": "pod", "ResourceName": "nvidia.com/gpu", "DeviceIDs": ["GPU-0"]}]}})");
  }
  Gpus Waiting() const { return ReadWaitingGpus(settings_, {"GPU-0", "GPU-1", "GPU-2", "GPU-3"}); }

  TempDir dir_;
  config::Settings settings_;
};

TEST_F(WaitingGpusTest, AHolderWithoutAPipeCountsWhileASourceHasItsUid) {
  EXPECT_EQ(Waiting(), (Gpus{"GPU-0", "GPU-1"}));
  std::filesystem::remove(dir_ / resources::kCheckpoint);
  EXPECT_EQ(Waiting(), Gpus{"GPU-1"});
  dir_.Write(".ndp-claims", R"({"version": 1, "claims": []})");
  EXPECT_EQ(Waiting(), Gpus());
}

TEST_F(WaitingGpusTest, AnUnreadableSourceFreesNoGpu) {
  dir_.Write(resources::kCheckpoint, "{");
  EXPECT_THAT(Waiting(), ::testing::IsSupersetOf({"GPU-0", "GPU-1"}));
}

TEST_F(WaitingGpusTest, AnOutdatedOrDamagedFileIsIgnored) {
  dir_.Write("proc/sys/kernel/random/boot_id", "second\n");
  EXPECT_EQ(Waiting(), Gpus());
  for (const char* text : {"", "[]", R"({"version": 2})",
                           R"({"version": 1, "bootId": "second", "holders": [7, {}]})"}) {
    dir_.Write(".ndp-holders", text);
    EXPECT_EQ(Waiting(), Gpus()) << text;
  }
}

TEST_F(WaitingGpusTest, TheSparesCountOnlyAfterAKubeletHasEmptiedTheDirectory) {
  std::filesystem::create_directory(dir_ / ".ndp-spare-v1");
  for (const char* name : {".ndp-holders", ".ndp-claims"})
    std::filesystem::rename(dir_ / name, dir_.path() / ".ndp-spare-v1" / name);
  EXPECT_EQ(Waiting(), Gpus());
  std::filesystem::remove(dir_ / ".ndp-spare-v1.mark");
  EXPECT_EQ(Waiting(), (Gpus{"GPU-0", "GPU-1"}));
}

}  // namespace
}  // namespace ndp::mps
