#include "config/codec.h"

#include "testing/result_matchers.h"

namespace ndp::config {
namespace {
using testing::HasSubstr;

template <typename T>
Result<T> ParseAs(const std::string& text) {
  T value{};
  NDP_TRY(Parse(text, value));
  return value;
}

Result<ListenAddress> Listen(const std::string& text) { return ParseAs<ListenAddress>(text); }

TEST(ListenAddressTest, TakesPortsHostsAndSockets) {
  EXPECT_THAT(Listen(""), IsOkAnd(ListenAddress{}));
  EXPECT_THAT(Listen(":9440"), IsOkAnd(ListenAddress{.unix_path = "", .host = "", .port = 9440}));
  EXPECT_THAT(Listen("127.0.0.1:80"),
              IsOkAnd(ListenAddress{.unix_path = "", .host = "127.0.0.1", .port = 80}));
  EXPECT_THAT(Listen("[::1]:80"),
              IsOkAnd(ListenAddress{.unix_path = "", .host = "::1", .port = 80}));
  EXPECT_THAT(Listen("/run/ndp.sock"),
              IsOkAnd(ListenAddress{.unix_path = "/run/ndp.sock", .host = "", .port = 0}));
}

TEST(ListenAddressTest, RefusesTheRest) {
  for (const std::string text :
       {"9440", ":", ":0", ":65536", "host:", "::1:80", "unix:x", "run/x.sock"}) {
    EXPECT_THAT(Listen(text), IsErrorThat(Code::kInvalidArgument, HasSubstr("expected"))) << text;
  }
}

TEST(ListenAddressTest, ShowsWhatItParses) {
  for (const char* text : {"", ":9440", "127.0.0.1:80", "[::1]:80", "/run/ndp.sock"}) {
    const auto address = Listen(text);
    ASSERT_THAT(address, IsOk());
    EXPECT_EQ(Show(*address).Text(), text);
  }
}

TEST(NumberTest, RefusesWhatIsNone) {
  for (const std::string text : {"", "1x", "1.5", "99999999999"}) {
    EXPECT_THAT(ParseAs<int>(text), IsError(Code::kInvalidArgument)) << text;
  }
  EXPECT_THAT(ParseAs<double>("2.5"), IsOkAnd(2.5));
  for (const std::string text : {"", "inf", "nan", "1e999", "5qps"}) {
    EXPECT_THAT(ParseAs<double>(text), IsError(Code::kInvalidArgument)) << text;
  }
}

}  // namespace
}  // namespace ndp::config
