// tests/e2e/test_runtime_answers.py asks real programs.
#include "cdi/container_runtime.h"

#include <gtest/gtest.h>

#include <map>

#include "cdi/node_facts.h"
#include "cdi/toml.h"
#include "testing/cdi_nodes.h"

namespace ndp::cdi {
namespace {

TEST(TomlTest, ReadsInlineTablesAndCommentsInAnyEncoding) {
  const auto read =
      ParseToml("\xEF\xBB\xBF# gr\xFC\xDF\r\n[a.'b.c']\r\nd = {e = false, f = ['x']}\r\n");
  ASSERT_TRUE(read.ok());
  EXPECT_EQ(read->At("a").At("b.c").At("d").At("e").AsBool(), false);
  EXPECT_EQ(read->At("a").At("b.c").At("d").At("f").items().at(0).Text(), "x");
}

TEST(TomlTest, RefusesWhatIsInvalidLargeOrDeep) {
  std::string dots = "[a";
  for (int i = 0; i < 5000; ++i) dots += ".a";
  for (const std::string& text : std::vector<std::string>{
           "a = ", "[[", "[#", "[\n", "a = [}", "a = 1\na = 2", dots + "]",
           std::string(300'000, '\n'), "a = " + std::string(5000, '[') + std::string(5000, ']')}) {
    EXPECT_FALSE(ParseToml(text).ok()) << text.substr(0, 20);
  }
}

class ContainerRuntimeTest : public testing::Test {
 protected:
  static constexpr char kUsual[] = "/run/containerd/containerd.sock";
  static constexpr char kK3s[] = "/run/k3s/containerd/containerd.sock";

  void Serve(const std::string& socket, Result<CriAnswer> answer) {
    node_.files.File(socket, "");
    answers_.insert_or_assign(node_.files.Path(socket), std::move(answer));
  }
  Result<ContainerRuntime> Ask(const ContainerRuntime& last = {}) {
    const os::HostFs files(node_.files.fs().root());
    return AskRuntime(nvml::DriverRoot(files), last,
                      [this](const std::filesystem::path& socket) { return answers_.at(socket); });
  }

  CdiNode node_;
  std::map<std::filesystem::path, Result<CriAnswer>> answers_;
};

TEST_F(ContainerRuntimeTest, AnAnswerOfUnknownFormIsUnseen) {
  const struct {
    const char *version, *config;
    Fact cdi;
  } rows[] = {
      {"1.6.20~ds1", "{}", Fact::kNo},
      {"v1.7.23-k3s2", R"({"enableCDI": false})", Fact::kNo},
      {"v1.7.23-k3s2", R"({"enableCDI": true})", Fact::kYes},
      {"v2.1.4", R"({"enableCDI": false, "cdiSpecDirs": []})", Fact::kNo},
      {"2.4.2+unknown", R"({"cdiSpecDirs": []})", Fact::kYes},
      {"3.0.0", R"({"enableCDI": "never", "cdiSpecDirs": []})", Fact::kUnseen},
      {"3.0.0", R"({"cdi": {}, "containerd": []})", Fact::kUnseen},
      {"", "[", Fact::kUnseen},
  };
  for (const auto& row : rows) {
    Serve(kUsual, CriAnswer{"containerd", row.version, row.config});
    EXPECT_EQ(Ask()->cdi, row.cdi) << row.version << row.config;
    EXPECT_EQ(Ask()->has_nvidia, Fact::kUnseen);
  }
}

TEST_F(ContainerRuntimeTest, AnyHandlerMayBeCrun) {
  const struct {
    const char* handlers;
    Fact has_crun;
  } rows[] = {
      {R"("runc": {}, "runsc": {})", Fact::kNo},
      {R"("runc": {"options": {"BinaryName": "/usr/bin/crun"}})", Fact::kYes},
      {R"("runc": {}, "crun": {})", Fact::kYes},
      {"", Fact::kUnseen},
  };
  for (const auto& row : rows) {
    const std::string start = R"({"containerd": {"defaultRuntimeName": "runc", "runtimes": {)";
    Serve(kUsual, CriAnswer{"containerd", "2.1.4", start + row.handlers + "}}}"});
    EXPECT_EQ(Ask()->has_crun, row.has_crun) << row.handlers;
  }
  Serve(kUsual, Error(Code::kUnsupported, "no CRI"));
  Serve("/run/crio/crio.sock", CriAnswer{"cri-o", "1.33.4", ""});
  EXPECT_EQ(Ask()->has_crun, Fact::kYes);
  node_.files.File("/etc/crio/crio.conf", "crio.runtime.default_runtime = 'runc'");
  EXPECT_EQ(Ask()->has_crun, Fact::kNo);
}

TEST_F(ContainerRuntimeTest, TheContainerdOfDockerDoesNotStandInForThatOfK3s) {
  Serve(kUsual, CriAnswer{"containerd", "2.1.4", "{}"});
  Serve(kK3s, Error(Code::kUnavailable, "it is starting"));
  EXPECT_FALSE(Ask().ok());
  Serve(kK3s, CriAnswer{"containerd", "2.1.4", "{}"});
  const ContainerRuntime k3s = *Ask();
  EXPECT_EQ(k3s.socket, kK3s);
  std::filesystem::remove(node_.files.Path(kK3s));
  EXPECT_FALSE(Ask(k3s).ok());
}

TEST_F(ContainerRuntimeTest, CrioCountsUnlessContainerdServesCriToo) {
  Serve("/run/crio/crio.sock", CriAnswer{"cri-o", "1.33.4", ""});
  Serve(kUsual, Error(Code::kUnsupported, "no CRI"));
  node_.files.File("/etc/crio/crio.conf.d/10", "[crio]\nruntime = {cdi_spec_dirs = ['/a']}");
  const ContainerRuntime crio = *Ask();
  EXPECT_EQ(crio.cdi, Fact::kYes);
  EXPECT_EQ(crio.cdi_directories, std::vector<std::string>{"/a"});
  node_.files.File("/etc/crio/crio.conf.d/20", "[half");
  EXPECT_EQ(*Ask(crio), crio);
  EXPECT_EQ(Ask()->cdi_directories, std::nullopt);
  Serve(kUsual, CriAnswer{"containerd", "2.1.4", "{}"});
  EXPECT_EQ(Ask()->cdi, Fact::kUnseen);
}

TEST_F(ContainerRuntimeTest, WithTheOciHookOfCrioTheModeMayBeLegacy) {
  Serve("/run/crio/crio.sock", CriAnswer{"cri-o", "1.33.4", ""});
  node_.files.File("/etc/crio/crio.conf.d/10", "[crio.runtime.runtimes.nvidia]");
  node_.files.File("/usr/lib64/libnvidia-container.so.1.18.0", "");
  node_.files.Link("/usr/lib64/libnvidia-container.so.1", "libnvidia-container.so.1.18.0");
  config::Settings settings;
  settings.common.host_root = settings.common.driver_root_ctr_path = node_.files.fs().root();
  const auto is_legacy = [&](const std::string& mode) {
    node_.files.File("/etc/nvidia-container-runtime/config.toml",
                     "[nvidia-container-runtime]\nmode = '" + mode + "'");
    return NodeFactsReader().Read(settings, inventory::Platform::kNvml, *Ask()).toolkit.is_legacy;
  };
  EXPECT_EQ(is_legacy("auto"), Fact::kNo);
  node_.files.File("/usr/share/containers/oci/hooks.d/oci-nvidia-hook.json", "{}");
  EXPECT_EQ(is_legacy("auto"), Fact::kUnseen);
  EXPECT_EQ(is_legacy("jit-cdi"), Fact::kUnseen);
  EXPECT_EQ(is_legacy("legacy"), Fact::kYes);
}

}  // namespace
}  // namespace ndp::cdi
