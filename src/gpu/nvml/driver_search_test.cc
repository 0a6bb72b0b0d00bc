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

TEST(VersionInNameTest, ASonameHasNoVersion) {
  EXPECT_EQ(VersionInName("/usr/lib64/libnvidia-ml.so.570.86.15"), "570.86.15");
  EXPECT_EQ(VersionInName("libcuda.so.580.00"), "580.00");
  EXPECT_EQ(VersionInName("/a.so.1.2/libnvidia-ml.so.1"), "");
  EXPECT_EQ(VersionInName(""), "");
}

class DriverDirectoryTest : public testing::Test {
 protected:
  static constexpr const char* kOperator = "/run/nvidia/driver";
  static constexpr const char* kCos = "/home/kubernetes/bin/nvidia";

  static void AddNvml(const FakeNode& node, const std::string& directory,
                      const std::string& version = "570.1") {
    node.Library(directory, "libnvidia-ml.so." + version, "libnvidia-ml.so.1");
  }
  static void Register(const FakeNode& node, const std::string& directory) {
    const std::string path = directory + "/libnvidia-ml.so.1";
    node.File("/etc/ld.so.cache", LdCacheFile({{"libnvidia-ml.so.1", path}}));
  }
  static std::string Find(const FakeNode& node, const std::optional<std::string>& configured = {}) {
    return FindDriverDirectory(node.fs(), node.fs(), configured).value_or("none");
  }
};

TEST_F(DriverDirectoryTest, ADirectoryInTheLoadersCacheIsTakenIfItIsAKnownOrConfiguredRoot) {
  const struct {
    std::string libraries;
    std::optional<std::string> configured;
    std::string expected;
  } cases[] = {
      {"/home/kubernetes/bin/nvidia/lib64", {}, kCos},
      {"/home/kubernetes/bin/nvidia/lib64", kCos, kCos},
      {"/home/kubernetes/bin/nvidia/lib64", "/", "/"},
      {"/home/kubernetes/bin/nvidia/lib64", "/own", "/"},
      {"/home/kubernetes/bin/nvidia-old/lib64", {}, "/"},
      {"/home/kubernetes/bin/nvidia/570/lib64", {}, "/"},
      {"/run/nvidia/driver/usr/lib64", {}, kOperator},
      {"/own/lib64", {}, "/"},
      {"/own/lib64", "/own/", "/own"},
      {"/opt/nvidia/lib64", "/opt/nvidia", "/opt/nvidia"},
      {"/opt/nvidia/570/6.6.0-flatcar/usr/lib64", {}, "/"},
  };
  for (const auto& [libraries, configured, expected] : cases) {
    const FakeNode node;
    AddNvml(node, libraries);
    Register(node, libraries);
    EXPECT_EQ(Find(node, configured), expected) << libraries << " " << configured.value_or("");
  }
}

TEST_F(DriverDirectoryTest, OptNvidiaNeedsLibcudaAndTheOnlyNvidiaSmi) {
  const struct {
    bool has_libcuda;
    std::vector<std::string> programs;
    std::string expected;
  } cases[] = {
      {true, {"/opt/nvidia/bin"}, "/opt/nvidia"},
      {false, {"/opt/nvidia/bin"}, "/"},
      {true, {}, "/"},
      {true, {"/usr/bin"}, "/"},
      {true, {"/opt/nvidia/bin", "/usr/bin"}, "/"},
      {true, {"/opt/nvidia/bin", "/opt/bin"}, "/"},
  };
  for (const auto& [has_libcuda, programs, expected] : cases) {
    const FakeNode node;
    AddNvml(node, "/opt/nvidia/lib64");
    Register(node, "/opt/nvidia/lib64");
    if (has_libcuda) node.Library("/opt/nvidia/lib64", "libcuda.so.570.1", "libcuda.so.1");
    for (const std::string& directory : programs) node.Program(directory + "/nvidia-smi");
    EXPECT_EQ(Find(node), expected) << has_libcuda << testing::PrintToString(programs);
  }
}

TEST_F(DriverDirectoryTest, AConfiguredRootMayBeALink) {
  for (const std::string target : {"/opt/nvidia", "../../../opt/nvidia"}) {
    const FakeNode node;
    AddNvml(node, "/opt/nvidia/lib64");
    node.Link(kCos, target);
    // A container runtime follows the result from outside the node's root.
    const std::string expected = target.starts_with('/') ? target : kCos;
    EXPECT_EQ(Find(node, kCos), expected);
    Register(node, std::string(kCos) + "/lib64");
    EXPECT_EQ(Find(node, kCos), expected);
  }
}

TEST_F(DriverDirectoryTest, TheNodesNvmlYieldsOnlyIfItMismatchesAndTheOtherMatches) {
  const struct {
    std::string of_node, loaded, root, of_root;
    std::optional<std::string> configured;
    std::string expected;
  } cases[] = {
      {"535.2", "570.1", kOperator, "570.1", {}, kOperator},
      {"580.3", "570.1", kOperator, "570.1", {}, kOperator},
      {"570.1", "570.1", kOperator, "570.1", {}, "/"},
      {"570.1", "570.1", kOperator, "535.2", {}, "/"},
      {"535.2", "570.1", kOperator, "570.12", {}, "/"},
      {"535.2", "570.1", kOperator, "1", {}, "/"},
      {"1", "570.1", kOperator, "570.1", {}, "/"},
      {"535.2", "", kOperator, "570.1", {}, "/"},
      {"535.2", "unknown", kOperator, "1", {}, "/"},
      {"535.2", "570.1", kCos, "570.1", {}, "/"},
      {"535.2", "570.1", "/own", "570.1", "/own", "/own"},
      {"535.2", "570.1", kOperator, "570.1", "/", "/"},
  };
  for (const auto& [of_node, loaded, root, of_root, configured, expected] : cases) {
    const FakeNode node;
    AddNvml(node, "/usr/lib64", of_node);
    AddNvml(node, root + "/usr/lib64", of_root);
    if (!loaded.empty()) {
      node.File("/proc/driver/nvidia/version",
                "NVRM version: NVIDIA UNIX Open Kernel Module for x86_64  " + loaded +
                    "  Release Build\nGCC version:  gcc version 12.3.0\n");
    }
    EXPECT_EQ(Find(node, configured), expected) << of_node << " " << loaded << " " << of_root;
  }
}

TEST_F(DriverDirectoryTest, WithoutNvmlInTheRootTheFirstDirectoryThatHasItIsTaken) {
  const FakeNode node;
  EXPECT_EQ(Find(node), "none");
  for (const std::string root : {"/opt/nvidia", kCos, kOperator}) {
    AddNvml(node, root + "/lib64");
    EXPECT_EQ(Find(node), root);
  }
  EXPECT_EQ(Find(node, "/"), "none");
  EXPECT_EQ(Find(node, "/opt/nvidia"), "/opt/nvidia");
}

}  // namespace
}  // namespace ndp::nvml
