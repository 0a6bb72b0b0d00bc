#include "nvml/driver_search.h"

#include <elf.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/fake_node.h"
#include "testing/library_files.h"

namespace ndp::nvml {
namespace {

using testing::ElementsAre;

class DriverSearchTest : public testing::Test {
 protected:
  void AddCuda(std::string_view directory) {
    node_.Library(directory, "libcuda.so.570.1", "libcuda.so.1");
  }

  FakeNode node_;
  DriverRoot root_{node_.fs()};
  DriverSearch search_{root_};
};

TEST_F(DriverSearchTest, TheLoadersCacheWinsOverALeftoverDriver) {
  node_.Library("/usr/lib64", "libcuda.so.535.1", "libcuda.so.1");
  AddCuda("/opt/new");
  node_.File("/etc/ld.so.cache", LdCacheFile({{"libcuda.so.1", "/gone/libcuda.so.1"},
                                              {"libcuda.so.1", "/opt/new/libcuda.so.1"}}));
  EXPECT_EQ(search_.Library("libcuda.so.1"), "/opt/new/libcuda.so.570.1");
}

TEST_F(DriverSearchTest, TheCudaToolkitIsNotTheDriver) {
  for (const char* directory : {"/cuda/stubs", "/cuda/compat", "/usr/lib64"}) AddCuda(directory);
  node_.File("/etc/ld.so.cache", LdCacheFile({{"libcuda.so.1", "/cuda/stubs/libcuda.so.1"},
                                              {"libcuda.so.1", "/cuda/compat/libcuda.so.1"}}));
  EXPECT_EQ(search_.Library("libcuda.so.1"), "/usr/lib64/libcuda.so.570.1");
}

TEST_F(DriverSearchTest, TheConfigurationHasCommentsIncludesAndCycles) {
  AddCuda("/old");
  AddCuda("/opt/my driver");
  node_.File("/etc/ld.so.conf", "# /old\ninclude\t/none  ld.so.conf.d/*.conf\n");
  node_.File("/etc/ld.so.conf.d/a.disabled", "/old\n");
  node_.File("/usr/share/b", "include /etc/ld.so.conf\n  /opt/my driver/ # new");
  node_.Link("/etc/ld.so.conf.d/b.conf", "/usr/share/b");
  EXPECT_THAT(search_.Libraries("lib*.so.570.1"), ElementsAre("/opt/my driver/libcuda.so.570.1"));
}

TEST_F(DriverSearchTest, LibrariesWith32BitsAreSkipped) {
  std::string narrow = ElfFile("libcuda.so.1");
  narrow[EI_CLASS] = ELFCLASS32;
  node_.File("/opt/32/libcuda.so.570.1", narrow);
  node_.Link("/opt/32/libcuda.so.1", "libcuda.so.570.1");
  AddCuda("/opt/64");
  node_.File("/etc/ld.so.conf", "/opt/32\n/opt/64\n");
  EXPECT_EQ(search_.Library("libcuda.so.1"), "/opt/64/libcuda.so.570.1");
  EXPECT_THAT(search_.Libraries("lib*.so.570.1"), ElementsAre("/opt/64/libcuda.so.570.1"));
}

TEST(OptionalLibrariesTest, TheConfiguredDirectoriesCountOnlyIfNothingElseLeadsToNvml) {
  for (const std::string linked_in : {"/usr/lib64", "/configured"}) {
    const FakeNode node;
    node.Library("/store", "libnvidia-ml.so.570.1", "libnvidia-ml.so.1");
    node.Link(linked_in + "/libnvidia-ml.so.1", "/store/libnvidia-ml.so.1");
    node.Library("/store", "libnvidia-a.so.1.2", "libnvidia-a.so.1");
    node.Library("/cached", "libnvidia-b.so.1.2", "libnvidia-b.so.1");
    node.Library("/shared", "libnvidia-c.so.1.2", "libnvidia-c.so.1");
    node.File("/etc/ld.so.conf", "/configured\n/cached\n/shared\n");
    node.File("/etc/ld.so.cache", LdCacheFile({{"libnvidia-b.so.1", "/cached/libnvidia-b.so.1"}}));
    const DriverRoot root(node.fs());
    DriverSearch search(root);
    EXPECT_THAT(search.OptionalLibraries("libnvidia-a.so.*"), testing::SizeIs(1));
    EXPECT_THAT(search.OptionalLibraries("libnvidia-b.so.*"), testing::SizeIs(1));
    EXPECT_EQ(search.OptionalLibraries("libnvidia-c.so.*").empty(), linked_in == "/usr/lib64");
    EXPECT_THAT(search.Libraries("libnvidia-c.so.*"), testing::SizeIs(1));
  }
}

TEST_F(DriverSearchTest, ASplitDriverIsFoundWithoutACache) {
  node_.Library("/usr/local/lib", "libnvidia-ml.so.570.1", "libnvidia-ml.so.1");
  node_.Library("/video", "libnvcuvid.so.570.1", "libnvcuvid.so.1");
  node_.File("/etc/ld.so.conf", "/usr/local/lib\n/video\n");
  EXPECT_THAT(search_.Libraries("lib*.so.570.1"), testing::SizeIs(2));
}

TEST_F(DriverSearchTest, AProgramIsLocatedBehindAbsoluteLinks) {
  node_.File("/usr/local/bin/nvidia-smi");
  node_.Program("/usr/lib/nvidia/nvidia-smi");
  node_.Link("/usr/bin/nvidia-smi", "/usr/lib/nvidia/nvidia-smi");
  EXPECT_EQ(search_.Program("nvidia-smi"), "/usr/bin/nvidia-smi");
  EXPECT_EQ(root_.Locate("/usr/bin/nvidia-smi"), node_.fs().Path("/usr/lib/nvidia/nvidia-smi"));
  EXPECT_EQ(search_.Program("nvidia-imex"), std::nullopt);
}

}  // namespace
}  // namespace ndp::nvml
