#include "config/variables.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>

#include "config/load.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::config {
namespace {

using Variables = std::map<std::string, std::string>;

Result<Loaded> LoadVariables(Program program, Variables variables, std::string file = "{}") {
  variables.insert({{"CONFIG_FILE", "/config/config.yaml"}, {"NODE_NAME", "n1"}});
  if (program == Program::kConfigManager) {
    variables.insert({{"CONFIG_FILE_SRCDIR", "/configs"}, {"CONFIG_FILE_DST", "/config/link"}});
  }
  return Load({.program = program,
               .env = [&](const std::string& name) -> std::optional<std::string> {
                 if (!variables.contains(name)) return std::nullopt;
                 return variables.at(name);
               },
               .read_file = [&](const std::string&) -> Result<std::string> { return file; }});
}

// The value of an option, or the error.
std::string ValueOrError(const Result<Loaded>& loaded, std::string_view id) {
  return loaded.ok() ? ShortText(ToJson(*loaded).At(id).At("value")) : loaded.error().message();
}

TEST(VariablesTest, EmptyOnesMeanWhatTheyMeanToNvidiasPrograms) {
  const std::string file =
      "flags: {gdsEnabled: true, migStrategy: mixed, nvidiaDriverRoot: /d, gfd: {sleepInterval: "
      "5s},\n  plugin: {passDeviceSpecs: true}}\nimex: {channelIDs: [0]}";
  const struct {
    Program program;
    const char *variable, *option, *value;
  } rows[] = {
      // A boolean is false, and wins over the file and the default.
      {Program::kDevicePlugin, "FAIL_ON_INIT_ERROR", "fail-on-init-error", "false"},
      {Program::kDevicePlugin, "GDS_ENABLED", "gds-enabled", "false"},
      {Program::kDevicePlugin, "PASS_DEVICE_SPECS", "pass-device-specs", "false"},
      {Program::kFeatureDiscovery, "USE_NODE_FEATURE_API", "use-node-feature-api", "false"},
      {Program::kConfigManager, "SEND_SIGNAL", "send-signal", "false"},
      // A text is empty.
      {Program::kDevicePlugin, "KUBELET_SOCKET", "kubelet-socket", ""},
      {Program::kDevicePlugin, "NVIDIA_DRIVER_ROOT", "driver-root", "/"},
      {Program::kDevicePlugin, "NVIDIA_DEV_ROOT", "dev-root", "/d"},
      {Program::kFeatureDiscovery, "GFD_OUTPUT_FILE", "output-file", ""},
      {Program::kConfigManager, "KUBECONFIG", "kubeconfig", ""},
      // The others are not set.
      {Program::kDevicePlugin, "IMEX_CHANNEL_IDS", "imex-channel-ids", "0"},
      {Program::kDevicePlugin, "CDI_FEATURE_FLAGS", "cdi-feature-flags", ""},
      {Program::kDevicePlugin, "CDI_ANNOTATION_PREFIX", "cdi-annotation-prefix", "cdi.k8s.io/"},
      {Program::kFeatureDiscovery, "GFD_SLEEP_INTERVAL", "sleep-interval", "5s"},
      {Program::kMpsControlDaemon, "MIG_STRATEGY", "mig-strategy", "mixed"},
      {Program::kConfigManager, "SIGNAL", "signal", "1"},
      {Program::kConfigManager, "FALLBACK_STRATEGIES", "fallback-strategies", ""},
      // NVIDIA has no such variable.
      {Program::kDevicePlugin, "KERNEL_LOG", "kernel-log", "true"},
      {Program::kDevicePlugin, "LOG_FORMAT", "log-format", "text"},
      {Program::kDevicePlugin, "CDI_SPEC_DIR", "cdi-spec-dir", "/var/run/cdi"},
  };
  for (const auto& row : rows) {
    const auto loaded = LoadVariables(row.program, {{row.variable, ""}}, file);
    EXPECT_EQ(ValueOrError(loaded, row.option), row.value) << row.variable;
    EXPECT_THAT(loaded.value_or({}).warnings, testing::IsEmpty()) << row.variable;
  }
}

TEST(VariablesTest, OnlyTheEmptyOnesThatNvidiaRefusesStopAProgram) {
  const std::map<Program, std::vector<std::string_view>> refused = {
      {Program::kDevicePlugin,
       {"MIG_STRATEGY", "DEVICE_DISCOVERY_STRATEGY", "DEVICE_ID_STRATEGY",
        "SHARED_DEVICES_ALLOCATION_POLICY"}},
      {Program::kFeatureDiscovery,
       {"GFD_MIG_STRATEGY", "MIG_STRATEGY", "DEVICE_DISCOVERY_STRATEGY"}},
      {Program::kMpsControlDaemon, {}},
      {Program::kConfigManager,
       {"NODE_NAME", "NODE_LABEL", "CONFIG_FILE_SRCDIR", "CONFIG_FILE_DST", "PROCESS_TO_SIGNAL"}}};
  for (const auto& [program, expected] : refused) {
    std::vector<std::string_view> found;
    for (const Option* option : OptionsOf(program)) {
      for (const std::string_view name : option->EnvOf(program)) {
        if (!LoadVariables(program, {{std::string(name), ""}}).ok()) found.push_back(name);
      }
    }
    EXPECT_THAT(found, testing::UnorderedElementsAreArray(expected));
  }
}

TEST(VariablesTest, TheSignalMattersOnlyIfItIsSent) {
  for (const char* signal : {"", "0"}) {
    EXPECT_THAT(
        LoadVariables(Program::kConfigManager,
                      {{"SEND_SIGNAL", "false"}, {"SIGNAL", signal}, {"PROCESS_TO_SIGNAL", ""}}),
        IsOk());
  }
  EXPECT_THAT(LoadVariables(Program::kConfigManager, {{"SIGNAL", "65"}}),
              IsErrorThat(Code::kInvalidArgument, testing::HasSubstr("from 1 to 64")));
}

TEST(VariablesTest, AnUnknownFallbackEndsTheList) {
  const auto loaded =
      LoadVariables(Program::kConfigManager, {{"FALLBACK_STRATEGIES", "named,singel,empty"}});
  EXPECT_EQ(ValueOrError(loaded, "fallback-strategies"), "named");
  EXPECT_THAT(loaded.value_or({}).warnings, testing::ElementsAre(testing::HasSubstr("singel")));
}

TEST(VariablesTest, AnInvalidOneThatNvidiaIgnoresIsAWarning) {
  const struct {
    Program program;
    const char *variable, *option, *value;
  } rows[] = {
      {Program::kDevicePlugin, "LOG_FORMAT", "log-format", "text"},
      {Program::kDevicePlugin, "LISTEN_ADDRESS", "listen-address", ":80"},
      {Program::kFeatureDiscovery, "NVIDIA_DRIVER_ROOT", "driver-root", "/"},
      {Program::kMpsControlDaemon, "DEVICE_DISCOVERY_STRATEGY", "device-discovery-strategy",
       "auto"},
      {Program::kConfigManager, "V", "v", "2"},
  };
  for (const auto& row : rows) {
    const auto loaded =
        LoadVariables(row.program, {{row.variable, "other"}}, "web: {listenAddress: ':80'}");
    EXPECT_EQ(ValueOrError(loaded, row.option), row.value) << row.variable;
    EXPECT_THAT(loaded.value_or({}).warnings,
                testing::ElementsAre(testing::StartsWith(row.variable)));
  }
  for (const Variables& refused :
       {Variables{{"LOG_FORMAT", "other"}, {"STRICT_CONFIG", "true"}},
        Variables{{"HIDE_POD_NAMES", "yes"}}, Variables{{"PASS_DEVICE_SPECS", "yes"}}}) {
    EXPECT_THAT(LoadVariables(Program::kDevicePlugin, refused), IsError(Code::kInvalidArgument));
  }
}

TEST(VariablesTest, HostRootCountsOnlyIfTheHostIsThere) {
  const TempDir dir;
  const auto host_root = [&dir] {
    return ValueOrError(LoadVariables(Program::kDevicePlugin, {{"HOST_ROOT", dir.path().string()}}),
                        "host-root");
  };
  EXPECT_EQ(host_root(), "/");
  dir.Write("proc/version", "Linux");
  EXPECT_EQ(host_root(), dir.path().string());
}

}  // namespace
}  // namespace ndp::config
