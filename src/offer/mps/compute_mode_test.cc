#include "mps/compute_mode.h"

#include "testing/fake_driver.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::mps {
namespace {

using testing::HasSubstr;

TEST(ComputeModeTest, IsGivenBackAlsoWhenTheProgramWasKilled) {
  const TempDir dir;
  FakeMachine machine;
  const auto& a = machine.AddGpu("GPU-a", "0000:01:00.0");
  const auto& b = machine.AddGpu("GPU-b", "0000:02:00.0");
  const auto driver = *machine.Open();
  const auto set = [&](const std::set<std::string>& gpus) {
    return SetExclusive(*driver, dir / "gpus", gpus);
  };
  EXPECT_THAT(set({}), IsOk());
  EXPECT_EQ(a.sample.compute_mode, std::nullopt) << "it was not ours to change";
  EXPECT_THAT(set({"0000:01:00.0"}), IsOk());
  EXPECT_EQ(a.sample.compute_mode, 3);
  // The next start knows of it only from the file.
  EXPECT_THAT(set({"0000:02:00.0"}), IsOk());
  EXPECT_EQ(a.sample.compute_mode, 0);
  EXPECT_EQ(b.sample.compute_mode, 3);

  // A GPU that fails is tried again.
  machine.Edit("0000:02:00.0", [](auto& gpu) { gpu.status = nvml::kGpuIsLost; });
  EXPECT_THAT(set({}), IsErrorThat(Code::kUnavailable, HasSubstr("GPU 0000:02:00.0")));
  machine.Edit("0000:02:00.0", [](auto& gpu) { gpu.status = nvml::kSuccess; });
  EXPECT_THAT(set({}), IsOk());
  EXPECT_EQ(b.sample.compute_mode, 0);
  machine.Edit("0000:01:00.0", [](auto& gpu) { gpu.status = nvml::kNotSupported; });
  EXPECT_THAT(set({"0000:01:00.0"}), IsOk());
}

TEST(ComputeModeTest, AGpuThatIsNotFoundIsAnErrorOnlyIfMpsNeedsIt) {
  const TempDir dir;
  FakeMachine machine;
  const auto& other = machine.AddGpu("GPU-b", "0000:02:00.0");
  const auto driver = *machine.Open();
  const Status set = SetExclusive(*driver, dir / "gpus", {"0000:01:00.0", "0000:02:00.0"});
  ASSERT_FALSE(set.ok());
  EXPECT_THAT(set.error().message(), HasSubstr("GPU 0000:01:00.0"));
  EXPECT_EQ(other.sample.compute_mode, 3);
  EXPECT_THAT(SetExclusive(*driver, dir / "gpus", {}), IsOk());
  EXPECT_EQ(dir.Read("gpus"), "");
}

}  // namespace
}  // namespace ndp::mps
