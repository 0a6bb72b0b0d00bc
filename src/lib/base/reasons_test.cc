#include "base/reasons.h"

#include <gtest/gtest.h>

#include <optional>

namespace ndp {
namespace {

TEST(ReasonTest, EachNameMeansOneReason) {
  for (int id = Reason::kOfOtherRelease + 1; id < Reason::kCount; ++id) {
    const Reason reason = static_cast<Reason::Id>(id);
    EXPECT_EQ(Reason::Named(reason.name()).id(), id) << reason;
  }
  EXPECT_TRUE(Reason::Named("").empty());
}

TEST(ReasonTest, AnXidHasItsNumber) {
  EXPECT_EQ(Reason::Xid(79).name(), "Xid79");
  EXPECT_EQ(Reason::Named("Xid79"), Reason::Xid(79));
  EXPECT_EQ(Reason::Named("Xid79").xid(), 79U);
  EXPECT_NE(Reason::Xid(79), Reason::Xid(48));
  EXPECT_EQ(Reason(Reason::kGpuLost).xid(), std::nullopt);
}

TEST(ReasonTest, ANameOfAnotherReleaseIsKept) {
  for (const char* name : {"SomethingNew", "XidStorm", "79"}) {
    const Reason reason = Reason::Named(name);
    EXPECT_EQ(reason.id(), Reason::kOfOtherRelease);
    EXPECT_EQ(reason.name(), name);
    EXPECT_EQ(reason.xid(), std::nullopt);
  }
  EXPECT_NE(Reason::Named("One"), Reason::Named("Another"));
}

}  // namespace
}  // namespace ndp
