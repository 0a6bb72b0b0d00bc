#include "labels/vgpu.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace ndp::labels {
namespace {
using testing::Optional;

// A configuration space whose capabilities at 0x40 and 0x50 are `first` and `second`.
std::string Config(std::string_view first, std::string_view second) {
  std::string config(256, '\0');
  config[0x06] = 0x10;
  config[0x34] = 0x40;
  config.replace(0x40, first.size(), first);
  config.replace(0x50, second.size(), second);
  return config;
}

constexpr std::string_view kPower("\x01\x50\x00", 3);
// A record of 3 bytes before record 0.
constexpr std::string_view kHost(
    "\x09\x00\x1E"
    "VF"
    "\x07\x03\xFF"
    "\x00\x16"
    "550.90\0\0\0\0r550_00\0\0\0",
    30);

TEST(VgpuTest, ReadsTheDriverOfTheHost) {
  EXPECT_THAT(FindVgpuHost(Config(kPower, kHost)), Optional(VgpuHost{"550.90", "r550_00"}));
}

TEST(VgpuTest, OtherDevicesAreNotVirtual) {
  EXPECT_EQ(FindVgpuHost(""), std::nullopt);
  EXPECT_EQ(FindVgpuHost(std::string(256, '\0')), std::nullopt);
  const std::string other = "\x09" + std::string("\0\x08", 2) + "XY123";
  EXPECT_EQ(FindVgpuHost(Config(kPower, other)), std::nullopt);
  EXPECT_EQ(FindVgpuHost(Config("\x01\x40", "")), std::nullopt);  // a circle
}

TEST(VgpuTest, ABadRecordCostsOnlyTheVersion) {
  std::string endless(kHost);
  endless[6] = 0;
  EXPECT_THAT(FindVgpuHost(Config(kPower, endless)), Optional(VgpuHost{}));
  EXPECT_THAT(FindVgpuHost(Config(kPower, kHost).substr(0, 0x60)), Optional(VgpuHost{}));
}

}  // namespace
}  // namespace ndp::labels
