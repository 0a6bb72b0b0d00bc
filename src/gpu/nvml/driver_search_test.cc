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

TEST_F(DriverSearchTest, OptionalLibrariesAreInTheCacheOrBesideNvml) {
  node_.Library("/store", "libnvidia-ml.so.570.1", "libnvidia-ml.so.1");
  node_.Link("/links/libnvidia-ml.so.1", "/store/libnvidia-ml.so.1");
  for (const std::string place : {"store", "links", "cached", "shared"}) {
    node_.Library("/" + place, "libnvidia-" + place + ".so.1.2", "libnvidia-" + place + ".so.1");
  }
  node_.File("/etc/ld.so.conf", "/links\n/cached\n/shared\n");
  node_.File("/etc/ld.so.cache", LdCacheFile({{"libnvidia-cached.so.1", "/cached/libnvidia-cached.so.1"}}));
  for (const std::string place : {"store", "links", "cached", "shared"}) {
    const std::string pattern = "libnvidia-" + place + ".so.*.*";
    EXPECT_EQ(search_.OptionalLibraries(pattern).empty(), place == "shared") << place;
    EXPECT_THAT(search_.Libraries(pattern), testing::SizeIs(1)) << place;
  }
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
