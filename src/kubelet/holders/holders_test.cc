#include "holders/holders.h"

#include <gtest/gtest.h>

#include <map>
#include <set>
#include <string>
#include <vector>

#include "testing/test_machine.h"

namespace ndp::holders {
namespace {

TEST(HoldersTest, MpsLearnsWhichHoldersOfEachGpuHaveItsPipe) {
  const std::string gpu = "nvidia.com/gpu";
  resources::PodDevices pods;
  pods.Add(gpu, "GPU-0::0", "client", /*has_pipe=*/true);
  pods.Add(gpu, "GPU-0::1", "time-sliced");
  pods.Add(gpu, "MIG-1-0", "mig");
  pods.Add("example.com/nic", "eth0", "no-gpu");
  const std::vector<ledger::ClaimedDevice> claims = {
      {.claim = "with-pipe", .uuid = "GPU-0", .pipe = gpu},
      {.claim = "without-pipe", .uuid = "MIG-1-0", .pipe = ""},
      {.claim = "lost-pipe", .uuid = "GPU-0", .pipe = gpu, .lost_pipe = true},
      {.claim = "not-prepared", .uuid = "GPU-0"}};
  const std::map<std::string, std::string> none;
  const Holders holders{.devices = pods, .names = none, .containers = none, .claims = claims};
  const std::set<mps::GpuHolder> wanted = {
      {"client", "GPU-0", gpu},    {"time-sliced", "GPU-0", ""},  {"mig", "GPU-1", ""},
      {"with-pipe", "GPU-0", gpu}, {"without-pipe", "GPU-1", ""}, {"lost-pipe", "GPU-0", ""}};
  EXPECT_EQ(holders.OfGpus(TestMachine({TestGpu(0), TestMigGpu(1, {"1g.5gb"})})), wanted);
}

}  // namespace
}  // namespace ndp::holders
