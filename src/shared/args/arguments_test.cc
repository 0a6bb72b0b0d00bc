#include "args/arguments.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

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

}  // namespace
}  // namespace ndp::args
