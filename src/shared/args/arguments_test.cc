#include "args/arguments.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstdlib>

#include "args/program.h"
#include "testing/captured_output.h"

namespace ndp::args {
namespace {
using testing::ElementsAre;

Parsed Parse(const std::vector<std::string>& args) {
  return ParseCommandLine(config::Program::kDevicePlugin, "ndp device-plugin", args);
}

TEST(CommandLineTest, TakesBothFormsOfBooleans) {
  EXPECT_THAT(Parse({"--pass-device-specs"}).given.at("pass-device-specs"), ElementsAre("true"));
  EXPECT_THAT(Parse({"--pass-device-specs=false"}).given.at("pass-device-specs"),
              ElementsAre("false"));
}

TEST(CommandLineTest, ListsMayBeRepeated) {
  const Parsed parsed =
      Parse({"--device-list-strategy", "envvar", "--device-list-strategy=cdi-cri"});
  EXPECT_FALSE(parsed.exit);
  EXPECT_THAT(parsed.given.at("device-list-strategy"), ElementsAre("envvar", "cdi-cri"));
}

TEST(CommandLineTest, AnAliasIsTheSameOption) {
  EXPECT_THAT(Parse({"--nvidia-driver-root=/x"}).given.at("driver-root"), ElementsAre("/x"));
}

TEST(CommandLineTest, OneDashIsEnough) {
  EXPECT_THAT(Parse({"-mig-strategy", "single"}).given.at("mig-strategy"), ElementsAre("single"));
  EXPECT_THAT(Parse({"-kubelet-socket="}).given.at("kubelet-socket"), ElementsAre(""));
}

TEST(CommandLineTest, EachOptionWorksAloneByEachOfItsNames) {
  for (const config::Option* option : config::OptionsOf(config::Program::kDevicePlugin)) {
    if (option->flag.empty()) continue;
    std::vector<std::string> names = {"--" + std::string(option->flag)};
    for (const std::string_view alias : option->aliases) {
      names.push_back((alias.size() == 1 ? "-" : "--") + std::string(alias));
    }
    for (const std::string& name : names) {
      EXPECT_TRUE(Parse({name + "=1"}).given.contains(std::string(option->id()))) << name;
    }
  }
}

TEST(CommandLineTest, HelpHasAllOptions) {
  for (const char* help : {"-h", "--help", "-help"}) {
    CapturedOutput output(stdout);
    EXPECT_EQ(Parse({"--mig-strategy=none", help}).exit, kOk);
    EXPECT_THAT(output.Finish(), testing::HasSubstr("--device-list-strategy")) << help;
  }
}

TEST(CommandLineTest, AnEmptyTextCounts) {
  EXPECT_THAT(Parse({"--kubelet-socket="}).given.at("kubelet-socket"), ElementsAre(""));
}

TEST(CommandLineTest, AnEmptyValueOfEachOptionCountsInBothForms) {
  for (const config::Option* option : config::OptionsOf(config::Program::kDevicePlugin)) {
    if (option->flag.empty() || option->bind.kind == config::Kind::kBool) continue;
    const std::string flag = "--" + std::string(option->flag);
    const std::string id(option->id());
    EXPECT_THAT(Parse({flag + "="}).given[id], ElementsAre("")) << flag;
    EXPECT_THAT(Parse({flag, ""}).given[id], ElementsAre("")) << flag;
  }
}

TEST(CommandLineTest, UnknownOptionsAreRefusedWithTheNearest) {
  CapturedOutput output(stderr);
  EXPECT_EQ(Parse({"--mig-stategy=none"}).exit, kUsage);
  EXPECT_THAT(output.Finish(),
              testing::HasSubstr("unknown option --mig-stategy: did you mean --mig-strategy?"));
}

TEST(CommandLineTest, ArgumentsThatAreNoOptionsAreRefused) {
  EXPECT_EQ(Parse({"--v", "3", "rubbish"}).exit, kUsage);
}

// What a command with sub-commands prints for these arguments.
std::string Answer(const std::vector<std::string>& args, FILE* stream = stderr) {
  std::string gpu;
  std::string reason;
  Arguments arguments("ndp health", "Fences.");
  arguments.RequireSubCommand();
  Arguments fence = arguments.SubCommand("fence", "keep pods off");
  fence.Required("GPU", gpu, "which");
  fence.Option("--reason", reason, "why");
  CapturedOutput output(stream);
  EXPECT_EQ(arguments.Parse(args), stream == stderr ? kUsage : kOk);
  return output.Finish();
}

TEST(ArgumentsTest, MistypedWordsGetASuggestion) {
  using testing::HasSubstr;
  EXPECT_THAT(Answer({"fenec", "3"}), HasSubstr("\"fenec\": did you mean `ndp health fence`?"));
  EXPECT_THAT(Answer({"drain", "3"}), HasSubstr("\"drain\": expected one of fence"));
  EXPECT_THAT(Answer({"fence", "3", "--reasn=x"}), HasSubstr("--reasn: did you mean --reason?"));
  EXPECT_THAT(Answer({"help", "fence"}, stdout), HasSubstr("--reason"));
}

TEST(ArgumentsTest, AnErrorNamesTheCommandOnce) {
  EXPECT_THAT(Answer({"fence", "3", "4"}),
              testing::StartsWith("ndp health fence: The following argument was not expected: 4"));
  CapturedOutput output(stderr);
  EXPECT_EQ(Parse({"stray"}).exit, kUsage);
  EXPECT_THAT(output.Finish(), testing::StartsWith("ndp device-plugin: The following argument"));
}

// Releases of CLI11 differ in what they store for an empty argument.
TEST(ArgumentsTest, AnEmptyArgumentReplacesTheDefault) {
  std::string text = "default";
  std::string path = "/default";
  std::string socket = "/default.sock";
  std::string gpu = "0";
  std::vector<std::string> list = {"default"};
  Arguments arguments("ndp test", "Tests.");
  arguments.Required("GPU", gpu, "which");
  arguments.Option("--text", text, "a text");
  arguments.Path("--path", path, "a path");
  arguments.OptionOrEnv("--socket", "PATH", socket, "a socket");
  arguments.List("--list", list, "a list");
  ASSERT_FALSE(arguments.Parse({"", "--text", "", "--path", "", "--socket", "", "--list", ""}));
  EXPECT_THAT((std::vector{gpu, text, path, socket}), testing::Each(""));
  EXPECT_THAT(list, ElementsAre(""));
}

TEST(ArgumentsTest, AnEmptyVariableKeepsTheDefault) {
  std::string socket = "/default.sock";
  Arguments arguments("ndp test", "Tests.");
  arguments.OptionOrEnv("--socket", "NDP_EMPTY_FOR_TEST", socket, "a socket");
  ASSERT_EQ(::setenv("NDP_EMPTY_FOR_TEST", "", 1), 0);
  EXPECT_FALSE(arguments.Parse({}));
  ::unsetenv("NDP_EMPTY_FOR_TEST");
  EXPECT_EQ(socket, "/default.sock");
}

}  // namespace
}  // namespace ndp::args
