#include "report/advice.h"

#include <gtest/gtest.h>

namespace ndp::report {
namespace {

TEST(AdviceTest, CommandsGetTheirNode) {
  EXPECT_EQ(WithKubectlCommands("ndp reset 0; run `ndp resume`, then: ndp doctor", "n1"),
            "kubectl ndp node n1 reset 0; run `kubectl ndp node n1 resume`, then: kubectl ndp node "
            "n1 doctor");
}

TEST(AdviceTest, OtherTextStays) {
  for (const char* text : {"", "ndp ", "ndp resets it", "kubectl exec p -- ndp status",
                           "/usr/bin/ndp status", "kubectl ndp node n1 status"}) {
    EXPECT_EQ(WithKubectlCommands(text, "n1"), text);
  }
  for (const char* node : {"", "n1; reboot"})
    EXPECT_EQ(WithKubectlCommands("ndp status", node), "ndp status");
}

}  // namespace
}  // namespace ndp::report
