#include "cdi/libraries.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/fake_node.h"
#include "testing/library_files.h"
#include "testing/result_matchers.h"

namespace ndp::cdi {
namespace {

using testing::AllOf;
using testing::Contains;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::Not;

constexpr std::string_view kDebian = "/usr/lib/x86_64-linux-gnu";

class LibrariesTest : public testing::Test {
 protected:
  // A new pass each time, because a pass remembers what it saw.
  Result<DriverLibraries> Discover(const std::string& version) {
    discovery_.emplace(options_, node_.fs(), node_.fs());
    DriverSearch search(discovery_->driver());
    return DiscoverLibraries(*discovery_, search, version);
  }
  std::vector<std::string> Links() {
    auto libraries = Discover("570.1");
    EXPECT_THAT(libraries, IsOk());
    return LibraryLinks(*discovery_, libraries->files);
  }

  FakeNode node_;
  CdiOptions options_;
  std::optional<Discovery> discovery_;
};

TEST_F(LibrariesTest, EveryLibraryOfTheVersionIsTaken) {
  node_.Library(kDebian, "libcuda.so.570.1", "libcuda.so.1");
  node_.Library(kDebian, "libnvidia-ml.so.570.1", "libnvidia-ml.so.1");
  node_.File("/usr/lib/x86_64-linux-gnu/nvoptix.so.570.1");
  node_.File("/usr/lib/x86_64-linux-gnu/libother.so.1");
  auto found = Discover("570.1");
  ASSERT_THAT(found, IsOk());
  EXPECT_THAT(found->directories, ElementsAre(kDebian));
  EXPECT_THAT(found->files, ElementsAre("/usr/lib/x86_64-linux-gnu/libcuda.so.570.1",
                                        "/usr/lib/x86_64-linux-gnu/libnvidia-ml.so.570.1",
                                        "/usr/lib/x86_64-linux-gnu/nvoptix.so.570.1"));
}

TEST_F(LibrariesTest, AMergedUsrCountsOnce) {
  node_.Library(kDebian, "libcuda.so.570.1", "libcuda.so.1");
  node_.Link("/lib", "usr/lib");
  EXPECT_THAT(Discover("570.1")->directories, ElementsAre(kDebian));
}

TEST_F(LibrariesTest, VdpauAndLegacyNvvmBelongToIt) {
  node_.Library("/usr/lib64", "libcuda.so.570.1", "libcuda.so.1");
  node_.Library("/usr/lib64/vdpau", "libvdpau_nvidia.so.570.1", "libvdpau_nvidia.so.1");
  node_.File("/usr/lib64/libnvidia-nvvm70.so.4");
  EXPECT_THAT(Discover("570.1")->files, ElementsAre("/usr/lib64/libcuda.so.570.1",
                                                    "/usr/lib64/vdpau/libvdpau_nvidia.so.570.1",
                                                    "/usr/lib64/libnvidia-nvvm70.so.4"));
}

TEST_F(LibrariesTest, WithoutAVersionTheNameOfLibcudaTellsIt) {
  node_.Library("/usr/lib64", "libcuda.so.570.1", "libcuda.so.1");
  EXPECT_EQ(Discover("")->version, "570.1");
}

TEST_F(LibrariesTest, LibrariesOfAnotherVersionAreNotTheDriver) {
  node_.Library("/usr/lib64", "libcuda.so.550.1", "libcuda.so.1");
  EXPECT_THAT(
      Discover("570.1"),
      IsErrorThat(Code::kUnavailable, HasSubstr("550.1, but its kernel module has version 570.1")));
}

TEST_F(LibrariesTest, AVersionThatIsAPatternIsRefused) {
  node_.Library("/usr/lib64", "libcuda.so.570.1", "libcuda.so.1");
  EXPECT_THAT(Discover("*.*"), IsErrorThat(Code::kInvalidArgument, HasSubstr("*.*")));
  EXPECT_THAT(Discover("../x"), IsError(Code::kInvalidArgument));
}

TEST_F(LibrariesTest, TheLoadersCacheIsTheLastResort) {
  node_.Library("/opt/nvidia/lib", "libcuda.so.570.1", "libcuda.so.1");
  node_.Link("/opt/nvidia/lib/libcuda.so", "libcuda.so.1");
  node_.File("/etc/ld.so.cache", LdCacheFile({{"libcuda.so", "/opt/nvidia/lib/libcuda.so"}}));
  EXPECT_THAT(Discover("570.1")->files, ElementsAre("/opt/nvidia/lib/libcuda.so.570.1"));
}

TEST_F(LibrariesTest, ABrokenCacheCountsAsNone) {
  node_.File("/etc/ld.so.cache", "glibc-ld.so.cache1.1");
  EXPECT_THAT(Discover("570.1"), IsError(Code::kNotFound));
  EXPECT_THAT(discovery_->warnings(), ElementsAre(HasSubstr("ld.so.cache")));
}

// Each entry is another part of one long string. They must not cost minutes.
TEST_F(LibrariesTest, ACacheOfEndlessNamesEnds) {
  std::string path;
  for (int i = 0; i < 1900; ++i) path += "/a";
  path += "/libcuda.so.570.1";
  std::vector<LdCacheLine> lines;
  for (int i = 0; i < 3'000; ++i)
    lines.push_back({"libcuda.so.1", std::string_view(path).substr(std::size_t(i % 1900) * 2)});
  std::string cache = LdCacheFile(lines);
  cache.resize(std::min<std::size_t>(cache.size(), 4 << 20));
  node_.File("/etc/ld.so.cache", cache);
  EXPECT_THAT(Discover("570.1"), IsError(Code::kNotFound));
}

TEST_F(LibrariesTest, NoDriverNamesTheRootAndTheOptionThatPlacesIt) {
  EXPECT_THAT(
      Discover("570.1"),
      IsErrorThat(Code::kNotFound,
                  AllOf(HasSubstr("libcuda.so.570.1"), HasSubstr(node_.fs().root().string()),
                        HasSubstr("--driver-root-ctr-path"), Not(HasSubstr("does not exist")))));
  std::filesystem::remove_all(node_.fs().root());
  EXPECT_THAT(Discover("570.1"), IsErrorThat(Code::kNotFound, HasSubstr("does not exist")));
}

TEST_F(LibrariesTest, ExplicitLibrariesNeedTheFeature) {
  node_.Library("/usr/lib64", "libcuda.so.570.1", "libcuda.so.1");
  node_.File("/usr/lib64/libGL.so.1.7.0");
  node_.Link("/usr/lib64/libGL.so", "libGL.so.1.7.0");
  EXPECT_THAT(Discover("570.1")->files, Not(Contains("/usr/lib64/libGL.so.1.7.0")));
  options_.features = {config::CdiFeature::kEnableExplicitDriverLibraries};
  EXPECT_THAT(Discover("570.1")->files, Contains("/usr/lib64/libGL.so.1.7.0"));
}

TEST_F(LibrariesTest, LinksAreThoseThatTheHostHas) {
  node_.Library("/usr/lib64", "libcuda.so.570.1", "libcuda.so.1");
  node_.Library("/usr/lib64", "libnvidia-ml.so.570.1", "libnvidia-ml.so.1");
  node_.Link("/usr/lib64/libnvidia-ml.so", "libnvidia-ml.so.1");
  node_.File("/usr/lib64/libnvidia-x.so.570.1", ElfFile("libnvidia-x.so.1"));
  EXPECT_THAT(Links(), ElementsAre("libcuda.so.1::/usr/lib64/libcuda.so",
                                   "libcuda.so.570.1::/usr/lib64/libcuda.so.1",
                                   "libnvidia-ml.so.570.1::/usr/lib64/libnvidia-ml.so.1",
                                   "libnvidia-ml.so.1::/usr/lib64/libnvidia-ml.so"));
}

TEST_F(LibrariesTest, AFileThatIsNotALibraryLosesOnlyItsLinks) {
  node_.Library("/usr/lib64", "libcuda.so.570.1", "libcuda.so.1");
  node_.File("/usr/lib64/libnvidia-ml.so.570.1", "text");
  EXPECT_THAT(Links(), Contains("libcuda.so.570.1::/usr/lib64/libcuda.so.1"));
  EXPECT_THAT(discovery_->warnings(), ElementsAre(HasSubstr("libnvidia-ml.so.570.1")));
}

TEST_F(LibrariesTest, ATextFileInAListOfLibrariesIsNoProblem) {
  node_.File("/tegra/ld.so.conf", "/tegra\n");
  node_.File("/tegra/nvgstcapture-1.0_README.txt", "text");
  node_.Library("/tegra", "libsensors_hal.nvs.so", "libsensors_hal.so");
  node_.File("/tegra/libbroken.nvs.so");
  discovery_.emplace(options_, node_.fs(), node_.fs());
  EXPECT_THAT(
      LibraryLinks(*discovery_, {"/tegra/ld.so.conf", "/tegra/nvgstcapture-1.0_README.txt",
                                 "/tegra/libsensors_hal.nvs.so", "/tegra/libbroken.nvs.so"}),
      ElementsAre("libsensors_hal.nvs.so::/tegra/libsensors_hal.so"));
  EXPECT_THAT(discovery_->warnings(), ElementsAre(HasSubstr("libbroken")));
}

TEST_F(LibrariesTest, ASonameCannotPlaceALinkElsewhere) {
  node_.Library("/usr/lib64", "libcuda.so.570.1", "libcuda.so.1");
  node_.File("/usr/lib64/libevil.so.570.1", ElfFile("../../etc/ld.so.preload"));
  node_.Link("/etc/ld.so.preload", "x");
  EXPECT_THAT(Links(), Not(Contains(HasSubstr("preload"))));
  EXPECT_THAT(discovery_->warnings(), ElementsAre(HasSubstr("libevil")));
}

TEST_F(LibrariesTest, TheLoadersCacheGetsTheDirectoriesOfLibraries) {
  discovery_.emplace(options_, node_.fs(), node_.fs());
  Edits edits;
  AddLdcacheHook(*discovery_, {"/b/lib.so", "/c/x.so", "/e/libz.sox"}, edits);
  EXPECT_THAT(edits.hooks, testing::IsEmpty());
  AddLdcacheHook(*discovery_, {"/a/libx.so.1", "/a/liby.so", "/b/lib.so", "/d/libz.so.1.2"}, edits);
  EXPECT_THAT(edits.hooks.at(0).args, ElementsAre("nvidia-ctk", "hook", "update-ldcache",
                                                  "--folder", "/a", "--folder", "/d"));
}

TEST_F(LibrariesTest, HooksCanBeDisabled) {
  discovery_.emplace(options_, node_.fs(), node_.fs());
  Edits edits;
  options_.disabled_hooks = {"update-ldcache"};
  AddHook(*discovery_, "update-ldcache", {}, edits);
  EXPECT_THAT(edits.hooks, testing::IsEmpty());
  options_.hook_path = "/opt/nvidia-cdi-hook";
  AddHook(*discovery_, "create-symlinks", {}, edits);
  EXPECT_THAT(edits.hooks.at(0).args, ElementsAre("nvidia-cdi-hook", "create-symlinks"));
  options_.disabled_hooks = {"all"};
  AddHook(*discovery_, "create-symlinks", {}, edits);
  EXPECT_EQ(edits.hooks.size(), 1U);
}

}  // namespace
}  // namespace ndp::cdi
