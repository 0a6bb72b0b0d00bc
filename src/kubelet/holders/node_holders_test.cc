#include "holders/node_holders.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <chrono>
#include <filesystem>

#include "holders/claim_files.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::holders {
namespace {

using testing::ElementsAre;
using testing::Optional;

TEST(KubeletDirectoryTest, OnlyAFileFromBeforeTheDirectoryOfThePodsIsFromBeforeAReset) {
  const TempDir dir;
  dir.Write("kubelet/pods/a/etc-hosts", "");
  dir.Write("kubelet/pods/b/volumes/kubernetes.io~projected/token/token", "");
  dir.Write("kubelet/dra_manager_state", "record");
  for (const char* uid : {"old", "new"}) dir.Write(ClaimFile("cdi", uid).string(), "{}");
  const std::filesystem::path old = ClaimFile(dir / "cdi", "old");
  std::filesystem::last_write_time(old,
                                   std::filesystem::last_write_time(old) - std::chrono::hours(1));

  KubeletView view;
  ReadKubeletDirectory(dir / "kubelet", dir / "cdi", view);
  EXPECT_EQ(view.record, "record");
  EXPECT_THAT(view.pod_directories, Optional(ElementsAre("a", "b")));
  EXPECT_THAT(view.pods_with_volumes, ElementsAre("b"));
  struct statx info{};
  ASSERT_EQ(statx(AT_FDCWD, dir.path().c_str(), 0, STATX_BTIME, &info), 0);
  if ((info.stx_mask & STATX_BTIME) == 0) GTEST_SKIP() << "this file system has no birth times";
  EXPECT_THAT(view.from_before_reset, ElementsAre("old"));
}

TEST(NodeHoldersTest, OnlyAMissingCheckpointMeansThatNoPodHoldsADevice) {
  const TempDir dir;
  const std::filesystem::path plugins = dir / "kubelet/device-plugins";
  EXPECT_THAT(ReadPodDevices(plugins), IsOkAnd(resources::PodDevices()));
  const std::filesystem::path file =
      dir.Write("kubelet/device-plugins/kubelet_internal_checkpoint", "{");
  EXPECT_FALSE(ReadPodDevices(plugins).ok());
  std::filesystem::remove(file);
  std::filesystem::create_directory(file);  // not even root can read it as a file
  EXPECT_FALSE(ReadPodDevices(plugins).ok());
}

TEST(NodeHoldersTest, ADamagedFileOfClaimsDoesNotMeanThatThereAreNone) {
  const TempDir dir;
  const std::filesystem::path plugins = dir / "kubelet/device-plugins";
  EXPECT_THAT(ReadClaims(plugins), IsOkAnd(testing::IsEmpty()));
  for (const char* text : {"{", R"({"version":1,"claims":7})"}) {
    dir.Write("kubelet/device-plugins/.ndp-claims", text);
    EXPECT_FALSE(ReadClaims(plugins).ok()) << text;
  }
}

}  // namespace
}  // namespace ndp::holders
