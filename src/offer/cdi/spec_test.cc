#include "cdi/spec.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace ndp::cdi {
namespace {

using testing::ElementsAre;
using testing::Field;
using testing::HasSubstr;

Spec SpecWith(Edits edits) {
  return {.kind = "nvidia.com/gpu", .devices = {{.name = "a", .edits = std::move(edits)}}};
}

std::string VersionOf(const Spec& spec) { return ToDocument(spec).TextAt("cdiVersion"); }

TEST(SpecTest, VersionIsTheOldestThatHasAllThatIsUsed) {
  EXPECT_EQ(VersionOf(SpecWith({.env = {"A=b"}})), "0.3.0");
  EXPECT_EQ(VersionOf(SpecWith({.device_nodes = {{.path = "/a", .host_path = "/a"}}})), "0.5.0");
  EXPECT_EQ(VersionOf(SpecWith({.additional_gids = {44}})), "0.7.0");
  Spec spec = SpecWith({});
  spec.devices[0].name = "0:1";
  EXPECT_EQ(VersionOf(spec), "0.5.0");
  spec.devices[0].annotations = {{"a", "b"}};
  EXPECT_EQ(VersionOf(spec), "0.6.0");
  spec.edits.additional_gids = {44};
  EXPECT_EQ(VersionOf(spec), "0.7.0");
  spec = SpecWith({});
  spec.kind = "nvidia.com/gpu.shared";
  EXPECT_EQ(VersionOf(spec), "0.6.0");
}

TEST(SpecTest, RepeatsAreDroppedAndEnvKeepsItsOrder) {
  Spec spec;
  spec.edits = {.env = {"B=1", "A=1", "B=1"}, .additional_gids = {109, 44, 109}};
  Simplify(spec);
  EXPECT_THAT(spec.edits.env, ElementsAre("B=1", "A=1"));
  EXPECT_THAT(spec.edits.additional_gids, ElementsAre(44, 109));
}

TEST(SpecTest, DevicesLoseWhatIsCommonUnlessNothingWouldBeLeft) {
  Spec spec = SpecWith({.device_nodes = {{.path = "/dev/nvidia0"}, {.path = "/dev/nvidiactl"}}});
  spec.devices.push_back({.name = "b", .edits = {.device_nodes = {{.path = "/dev/nvidiactl"}}}});
  spec.edits.device_nodes = {{.path = "/dev/nvidiactl"}};
  Simplify(spec);
  EXPECT_THAT(spec.devices[0].edits.device_nodes,
              ElementsAre(Field(&DeviceNode::path, "/dev/nvidia0")));
  EXPECT_EQ(spec.devices[1].edits.device_nodes.size(), 1U);
}

TEST(SpecTest, AWriterGivesTheSameTextAsEachSpecByItself) {
  const Edits common{.env = {"A=<", "A=<"},
                     .device_nodes = {{.path = "/dev/nvidiactl"}},
                     .mounts = {{"/a/b", "/a/b"}, {"/c", "/c"}}};
  const Device plain{.name = "b", .edits = {.device_nodes = {{.path = "/dev/nvidiactl"}, {"/b"}}}};
  const Device needs_newer_version{.name = "a", .edits = {.additional_gids = {44}}};
  for (const Edits& edits : {common, Edits()}) {
    SpecWriter writer("nvidia.com/gpu", edits);
    for (const auto& devices : {std::vector{plain, needs_newer_version}, std::vector{plain}}) {
      Spec spec{.kind = "nvidia.com/gpu", .devices = devices, .edits = edits};
      Simplify(spec);
      EXPECT_EQ(writer.ToJson(devices), ToJson(spec));
    }
  }
}

TEST(SpecTest, DirectoriesComeBeforeWhatIsInThem) {
  Spec spec;
  spec.edits.mounts = {{"/a/z/c", "/a/z/c"}, {"/b/z", "/b/z"}, {"/c", "/c"}};
  spec.devices = {{.name = "b"}, {.name = "a"}};
  Simplify(spec);
  EXPECT_THAT(spec.edits.mounts, ElementsAre(Field(&Mount::container_path, "/c"),
                                             Field(&Mount::container_path, "/b/z"),
                                             Field(&Mount::container_path, "/a/z/c")));
  EXPECT_THAT(spec.devices, ElementsAre(Field(&Device::name, "a"), Field(&Device::name, "b")));
}

TEST(SpecTest, TwoHostPathsForOneContainerPathBothStay) {
  Spec spec;
  spec.edits.mounts = {{"/b", "/x"}, {"/a", "/x"}};
  Simplify(spec);
  EXPECT_THAT(spec.edits.mounts,
              ElementsAre(Field(&Mount::host_path, "/b"), Field(&Mount::host_path, "/a")));
}

TEST(SpecTest, ZeroAndEmptyAreLeftOutExceptCommonEdits) {
  EXPECT_EQ(ToJson(SpecWith({.device_nodes = {{.path = "/dev/nvidia0"}}})),
            R"({"cdiVersion":"0.3.0","kind":"nvidia.com/gpu","devices":[{"name":"a",)"
            R"("containerEdits":{"deviceNodes":[{"path":"/dev/nvidia0"}]}}],"containerEdits":{}})");
}

TEST(SpecTest, JsonEscapesAsGoDoes) {
  EXPECT_THAT(ToJson(Spec{.kind = "<a>&\"\x01"}), HasSubstr(R"("\u003ca\u003e\u0026\"\u0001")"));
}

TEST(SpecTest, NamesAreThoseThatCdiAllows) {
  for (const char* name : {"0", "0:1", "GPU-3f1c6a52-7d0e-4b9b-9a61-5c2e8d4f7a10"}) {
    EXPECT_TRUE(IsValidName(name, /*of_device=*/true)) << name;
    EXPECT_FALSE(IsValidName(name, /*of_device=*/false) && name[0] == '0') << name;
  }
  for (const char* name : {"", "GPU-", "MIG-GPU-1/3/0"}) {
    EXPECT_FALSE(IsValidName(name, /*of_device=*/true)) << name;
  }
  EXPECT_TRUE(IsValidName("k8s.device-plugin.nvidia.com", /*of_device=*/false));
  EXPECT_FALSE(IsValidName("gpu:0", /*of_device=*/false));
}

}  // namespace
}  // namespace ndp::cdi
