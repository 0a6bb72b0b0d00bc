#include "base/suggest.h"

#include <gtest/gtest.h>

namespace ndp {
namespace {

TEST(SuggestTest, FindsTypingErrorsAndBeginningsOnly) {
  constexpr std::string_view kAmong[] = {"status", "topology", "why", "top", "reset", "resume"};
  const std::pair<const char*, const char*> cases[] = {{"stauts", "status"},
                                                       {"STATUS", "status"},
                                                       {"stat", "status"},
                                                       {"topo", "topology"},
                                                       {"wyh", "why"},
                                                       {"rest", "reset"},
                                                       {"resum", "resume"},
                                                       {"tip", "top"},
                                                       {"foo", ""},
                                                       {"x", ""},
                                                       {"", ""},
                                                       {"frobnicate", ""}};
  for (const auto& [text, meant] : cases) {
    EXPECT_EQ(Suggest(text, kAmong).value_or(""), meant) << text;
  }
}

}  // namespace
}  // namespace ndp
