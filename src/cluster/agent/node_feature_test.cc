#include "agent/node_feature.h"

#include <gtest/gtest.h>

#include "doc/json.h"

namespace ndp::agent {
namespace {

TEST(NodeFeature, Object) {
  const doc::Value owners = *doc::ParseJson(R"([{"kind": "Pod"}])");
  const doc::Value object =
      NodeFeatureObject(doc::Value(), "n1", {{"nvidia.com/gpu.count", "8"}}, owners);
  EXPECT_EQ(doc::ToJson(object),
            R"({"apiVersion":"nfd.k8s-sigs.io/v1alpha1","kind":"NodeFeature","metadata":{)"
            R"("name":"nvidia-features-for-n1","labels":{"nfd.node.kubernetes.io/node-name":"n1"},)"
            R"("ownerReferences":[{"kind":"Pod"}]},"spec":{"features":{"attributes":{},"flags":{},)"
            R"("instances":{}},"labels":{"nvidia.com/gpu.count":"8"}}})");
  // What the server and others have added stays, and the same labels are no change.
  doc::Value now = object;
  now.Find("metadata")->Set("resourceVersion", "7");
  EXPECT_EQ(NodeFeatureObject(now, "n1", {{"nvidia.com/gpu.count", "8"}}, owners), now);
  EXPECT_NE(NodeFeatureObject(now, "n1", {}, owners), now);
}

}  // namespace
}  // namespace ndp::agent
