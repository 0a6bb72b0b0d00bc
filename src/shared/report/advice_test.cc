#include "report/advice.h"

#include <gtest/gtest.h>

#include "report/advice_text.h"

namespace ndp::report {
namespace {

TEST(AdviceTest, CommandsGetTheirNode) {
  EXPECT_EQ(WithKubectlCommands("ndp reset 0; run `ndp resume`, then: ndp doctor", "n1"),
            "kubectl ndp node n1 reset 0; run `kubectl ndp node n1 resume`, then: kubectl ndp node "
            "n1 doctor");
}

TEST(AdviceTest, OtherTextStays) {
  for (const char* text :
       {"", "ndp ", "ndp resets it", "kubectl exec p -- ndp status", "/usr/bin/ndp status",
        "`sudo ndp doctor`", "kubectl ndp node n1 status"}) {
    EXPECT_EQ(WithKubectlCommands(text, "n1"), text);
  }
  for (const char* node : {"", "n1; reboot"})
    EXPECT_EQ(WithKubectlCommands("ndp status", node), "ndp status");
}

TEST(AdviceTest, CommandsCanBePasted) {
  const struct {
    const char *text, *printed;
  } rows[] = {
      {"see: ndp reset 3 --dry-run; or wait", "see:\n  ndp reset 3 --dry-run\nor wait\n"},
      {"try ndp reset 0 or a reboot", "try\n  ndp reset 0\nor a reboot\n"},
      {"then: kubectl ndp node n1 health clear all.",
       "then:\n  kubectl ndp node n1 health clear all\n"},
      {"run `ndp forget --force abc`", "run\n  ndp forget --force abc\n"},
      {"so `systemctl stop dcgm`, now", "so\n  systemctl stop dcgm\nnow\n"},
      {"ask why `ndp status 3` fails", "ask why\n`ndp status 3`\nfails\n"},
      {"ndp resets it", "ndp resets it\n"},
  };
  for (const auto& row : rows) EXPECT_EQ(WrapAdvice(row.text, 0, 15), row.printed);
}

TEST(AdviceTest, AStepBreaksBetweenAnyNumberOfClauses) {
  std::string text = "next:", printed = "next:";
  for (int i = 0; i < 20; ++i) {
    text += " do this now;";
    printed += "\n  do this now;";
  }
  EXPECT_EQ(WrapStep(text, 2, 17), printed + "\n");
  EXPECT_EQ(WrapStep("a: this clause needs two; b; and more", 2, 17),
            "a: this clause\n  needs two; b;\n  and more\n");
}

}  // namespace
}  // namespace ndp::report
