#include "resources/pod_devices.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/result_matchers.h"

namespace ndp::resources {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Pair;

// As kubelets 1.20 to 1.37 write it (1.37 adds BootID outside Data); AllocResp shortened.
constexpr std::string_view kCheckpoint =
    R"({"Data":{"PodDeviceEntries":[)"
    R"({"PodUID":"1f0e","ContainerName":"a","ResourceName":"nvidia.com/gpu",)"
    R"("DeviceIDs":{"0":["GPU-b"],"1":["GPU-a"]},"AllocResp":"CgkKA0ZPTxICYmE="},)"
    R"({"PodUID":"1f0e","ContainerName":"b","ResourceName":"nvidia.com/gpu.shared",)"
    R"("DeviceIDs":{"-1":["GPU-c::3"]},"AllocResp":""}],)"
    R"("RegisteredDevices":{"nvidia.com/gpu":["GPU-a","GPU-b","GPU-d"]}},)"
    R"("Checksum":3712961436,"BootID":"5e0b8c1e"})";

TEST(ParseCheckpointTest, ReadsIdsByNumaNode) {
  const auto held = ParseCheckpoint(kCheckpoint);
  ASSERT_THAT(held, IsOk());
  EXPECT_THAT(held->ResourceNames(), ElementsAre("nvidia.com/gpu", "nvidia.com/gpu.shared"));
  EXPECT_THAT(held->Ids("nvidia.com/gpu"),
              ElementsAre(Pair("GPU-a", "1f0e"), Pair("GPU-b", "1f0e")));
  EXPECT_TRUE(held->Holds("nvidia.com/gpu.shared", "GPU-c::3"));
  EXPECT_FALSE(held->Holds("nvidia.com/gpu", "GPU-d")) << "registered is not held";
}

TEST(ParseCheckpointTest, ReadsThePlainListOfOldKubelets) {
  const auto held = ParseCheckpoint(
      R"({"Data":{"PodDeviceEntries":[{"ResourceName":"nvidia.com/gpu","DeviceIDs":["GPU-a"]}]}})");
  ASSERT_THAT(held, IsOk());
  EXPECT_THAT(held->Ids("nvidia.com/gpu"), ElementsAre(Pair("GPU-a", "")));
}

TEST(ParseCheckpointTest, AResourceIsAllocatableOnlyWithARegisteredDevice) {
  const auto checkpoint =
      DecodeCheckpoint(R"({"Data":{"PodDeviceEntries":null,)"
                       R"("RegisteredDevices":{"a":["GPU-a"],"b":[],"c":null}}})");
  ASSERT_THAT(checkpoint, IsOk());
  EXPECT_THAT(checkpoint->allocatable, ElementsAre("a"));
}

TEST(ParseCheckpointTest, NoPodIsNoTrouble) {
  const auto held =
      ParseCheckpoint(R"({"Data":{"PodDeviceEntries":null,"RegisteredDevices":{}},"Checksum":1})");
  ASSERT_THAT(held, IsOk());
  EXPECT_THAT(held->ResourceNames(), IsEmpty());
}

TEST(ParseCheckpointTest, SaysWhatIsWrongWithTheFile) {
  EXPECT_THAT(ParseCheckpoint(""), IsError(Code::kInvalidArgument));
  EXPECT_THAT(ParseCheckpoint("{\"Data\":{\"PodDev"), IsError(Code::kInvalidArgument));
  EXPECT_THAT(ParseCheckpoint("[]"), IsErrorThat(Code::kInvalidArgument, HasSubstr("'Data'")));
  EXPECT_THAT(ParseCheckpoint(R"({"Data":{"PodDeviceEntries":5}})"),
              IsErrorThat(Code::kInvalidArgument, HasSubstr("is not a list")));
  EXPECT_THAT(ParseCheckpoint("{\"Data\":{\"PodDeviceEntries\":[\n{\"DeviceIDs\":{}}]}}"),
              IsErrorThat(Code::kInvalidArgument, HasSubstr("ResourceName")));
}

TEST(PodDevicesTest, AReplicaHoldsItsGpuUnderItsResource) {
  PodDevices held;
  held.Add("nvidia.com/gpu.shared", "GPU-a::3");
  held.Add("nvidia.com/gpu", "GPU-b");
  EXPECT_THAT(held.ResourcesHolding("GPU-a"), ElementsAre("nvidia.com/gpu.shared"));
  EXPECT_THAT(held.ResourcesHolding("GPU-b"), ElementsAre("nvidia.com/gpu"));
  EXPECT_THAT(held.ResourcesHolding("GPU-"), IsEmpty());
}

}  // namespace
}  // namespace ndp::resources
