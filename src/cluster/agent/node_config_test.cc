#include "agent/node_config.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "config/choice.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::agent {
namespace {

using enum config::FallbackStrategy;
using ::testing::HasSubstr;

TEST(ChooseConfig, LabelThenDefaultThenFallbacks) {
  TempDir dir;
  dir.Write("..data/default", "");
  dir.Write("directory/file", "");
  dir.Write("one", "");
  config::ConfigManager options{.config_file_srcdir = dir.path(),
                                .fallback_strategies = {kNamed, kSingle, kEmpty}};
  EXPECT_THAT(ChooseConfig(options, ""), IsOkAnd(dir / "one"));
  dir.Write("two", "");
  EXPECT_THAT(ChooseConfig(options, ""), IsOkAnd(std::filesystem::path("/dev/null")));
  dir.Write("default", "");
  EXPECT_THAT(ChooseConfig(options, ""), IsOkAnd(dir / "default"));
  options.default_config = "missing";
  EXPECT_THAT(ChooseConfig(options, ""), IsOkAnd(dir / "missing"));
  EXPECT_THAT(ChooseConfig(options, "two"), IsOkAnd(dir / "two"));

  options.default_config = "";
  options.fallback_strategies = {kSingle};
  EXPECT_THAT(ChooseConfig(options, ""),
              IsErrorThat(Code::kNotFound, HasSubstr("nvidia.com/device-plugin.config")));
}

}  // namespace
}  // namespace ndp::agent
