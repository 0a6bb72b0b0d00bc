#include "cdi/layout.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <functional>
#include <map>

#include "cdi/build.h"
#include "cdi/driver_mounts.h"
#include "cdi/hook_program.h"
#include "testing/cdi_nodes.h"

namespace ndp::cdi {
namespace {

TEST(ChooseLayoutTest, LinksNeedHooksThatAreKnownToWork) {
  const struct {
    std::function<void(NodeFacts&)> change;
    const char* disabled_hook;
    Layout layout;
  } rows[] = {
      {[](NodeFacts&) {}, kCompatHook, Layout::kLinks},
      {[](NodeFacts& it) { it.toolkit.hook->host_has_shell = false; }, "", Layout::kLinks},
      {[](NodeFacts& it) { it.runtime.has_crun = Fact::kYes; }, "", Layout::kMountsAndLinks},
      {[](NodeFacts& it) { it.toolkit.prefers_crun = true; }, "", Layout::kMountsAndLinks},
      {[](NodeFacts& it) { it.toolkit.hook->lacks = {kCompatHook}; }, "", Layout::kMountsAndLinks},
      {[](NodeFacts& it) { it.runtime = {}; }, "", Layout::kMounts},
      {[](NodeFacts& it) { it.toolkit = {}; }, "", Layout::kMounts},
      {[](NodeFacts&) {}, kLinksHook, Layout::kMounts},
      {[](NodeFacts&) {}, kCacheHook, Layout::kMounts},
      {[](NodeFacts&) {}, "all", Layout::kMounts},
  };
  int number = 0;
  for (const auto& row : rows) {
    NodeFacts facts{.runtime = {.has_crun = Fact::kNo}, .toolkit = {.hook = HookProgram()}};
    row.change(facts);
    EXPECT_EQ(ChooseLayout({.disabled_hooks = {row.disabled_hook}}, facts), row.layout) << number;
    ++number;
  }
}

TEST(HookProgramTest, AShellMustRunScripts) {
  const struct {
    const char *program, *more;
    bool has_shell;
  } rows[] = {
      {"/usr/bin/dash", "/etc/hosts", true},
      {"/usr/bin/busybox", "/etc/hosts", true},
      {"/usr/bin/brush", "/etc/hosts", false},
      {"/usr/bin/false", "/etc/hosts", false},
      {"/usr/bin/sh", "/usr/libexec/brush/allowed-programs/helper", false},
      {"/usr/bin/dash", "/usr/bin/dash", false},  // it is not executable
  };
  for (const auto& row : rows) {
    const FakeNode node;
    node.File("/usr/bin/nvidia-ctk", kCacheHook);
    node.File(row.more);
    if (std::string_view(row.program) != row.more) node.Program(row.program);
    node.Link(kHostShell, row.program);
    const auto program = HookProgramReader().Read(DriverRoot(node.fs()), "/usr/bin/nvidia-ctk");
    EXPECT_EQ(program.value().host_has_shell, row.has_shell) << row.program << " " << row.more;
  }
}

// A driver in each of these directories.
class LayoutTest : public testing::TestWithParam<std::string_view> {
 protected:
  using Paths = std::map<std::string, std::string>;  // "mount", or the target of the link

  LayoutTest() {
    node_.machine.platform = inventory::Platform::kNvml;
    node_.machine.driver.driver_version = "570.1";
    node_.machine.gpus = {MakeGpu(0, "GPU-1", "0000:07:00.0", "NVIDIA L4")};
    AddNvidiaNodes(node_.files, 1);
    node_.files.Library(GetParam(), "libcuda.so.570.1", "libcuda.so.1");
    node_.files.Library(GetParam(), "libnvidia-ml.so.570.1", "libnvidia-ml.so.1");
    node_.files.Library(GetParam(), "libnvidia-glsi.so.570.1", "libnvidia-glsi.so.570.1");
    node_.files.Library(GetParam(), "libnvidia-allocator.so.570.1", "libnvidia-allocator.so.1");
    node_.files.Library(GetParam(), "libnvidia-egl-gbm.so.1.1.2", "libnvidia-egl-gbm.so.1");
    node_.files.Program("/usr/sbin/nvidia-smi");
  }

  Paths PathsOf(const CdiOptions& options) const {
    const Built built = Build(options, node_.machine, node_.files.fs(), node_.files.fs());
    const Edits& edits = built.specs.at(0).edits;
    Paths paths;
    const auto add = [&paths](const std::string& path, const std::string& what) {
      const std::string in_usr = path.starts_with("/lib") ? "/usr" + path : path;
      EXPECT_TRUE(paths.emplace(in_usr, what).second) << path << " is there twice";
    };
    for (const Mount& mount : edits.mounts) add(mount.container_path, "mount");
    for (const Hook& hook : edits.hooks) {
      for (const std::string& word : hook.args) {
        if (word == kCacheHook) return paths;  // later links only repeat earlier ones
        const std::size_t at = word.find("::");
        if (at != std::string::npos) add(word.substr(at + 2), word.substr(0, at));
      }
    }
    return paths;
  }
  Paths PathsOf(Layout layout, bool has_shell = true) const {
    return PathsOf({.driver_root = "/run/nvidia/driver",
                    .by_mounts = true,
                    .layout = layout,
                    .hooks_may_fail = has_shell});
  }

  CdiNode node_;
  const std::string debians_ = std::string(kDebianLibraries);
};

TEST_P(LayoutTest, LinksAreLinksButForTheComputeLibrariesInLib64) {
  Paths ours = PathsOf(Layout::kLinks);
  for (const auto& [path, what] : PathsOf(CdiOptions())) {
    const bool is_exception = path == kMountedCuda || path == "/usr/lib64/libnvidia-ml.so.1";
    EXPECT_EQ(ours[path], is_exception ? "mount" : what) << path;
  }
  for (const auto& [path, what] : PathsOf(Layout::kMounts)) EXPECT_NE(ours[path], "") << path;
  EXPECT_NE(ours[debians_ + "/libcuda.so.1"], "mount");
  EXPECT_NE(ours["/usr/lib64/libcuda.so"], "mount");
  EXPECT_NE(ours["/usr/lib64/libnvidia-egl-gbm.so.1"], "mount");
}

TEST_P(LayoutTest, CudaNeedsNoHook) {
  for (const std::string name : {"/libcuda.so.1", "/libnvidia-ml.so.1"}) {
    EXPECT_EQ(PathsOf(Layout::kLinks)["/usr/lib64" + name], "mount");
    EXPECT_EQ(PathsOf(Layout::kLinks)["/usr/lib" + name], "mount");
    EXPECT_EQ(PathsOf(Layout::kLinks, /*has_shell=*/false)[debians_ + name], "mount");
  }
  EXPECT_EQ(PathsOf(Layout::kLinks)["/usr/bin/nvidia-smi"], "mount");
}

TEST_P(LayoutTest, BesideLinksOnlyOneMountMoves) {
  Paths ours = PathsOf(Layout::kMountsAndLinks);
  for (const auto& [path, what] : PathsOf(CdiOptions())) EXPECT_NE(ours[path], "") << path;
  for (const auto& [path, what] : PathsOf(Layout::kMounts)) {
    const bool moves = path == debians_ + "/libcuda.so";
    EXPECT_EQ(ours[moves ? "/usr/lib/libcuda.so" : path], "mount") << path;
  }
  EXPECT_THAT(ours[debians_ + "/libcuda.so"], testing::HasSubstr("libcuda.so."));
}

INSTANTIATE_TEST_SUITE_P(Nodes, LayoutTest,
                         testing::Values(kDebianLibraries, kRedHatLibraries, "/lib64",
                                         "/usr/lib/x86_64-linux-gnu/nvidia/current",
                                         "/usr/local/lib"));

}  // namespace
}  // namespace ndp::cdi
