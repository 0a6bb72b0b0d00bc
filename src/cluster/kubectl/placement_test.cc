#include "kubectl/placement.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "base/text.h"
#include "doc/yaml.h"

namespace ndp::kubectl {
namespace {

doc::Value PodWithSpec(const std::string& spec) { return *doc::ParseYaml("spec: {" + spec + "}"); }

// Both specs are entries in YAML.
std::string ObstaclesText(const std::string& pod_spec, const std::string& node_spec = "") {
  const Obstacles found =
      ObstaclesTo(PodWithSpec(pod_spec),
                  *doc::ParseYaml("metadata: {name: n1, labels: {pool: a, size: '80', fast: '', "
                                  "nvidia.com/gpu.present: 'true'}}\nspec: {" +
                                  node_spec + "}"));
  std::vector<std::string> words = found.taints;
  if (found.selector) words.emplace_back("selector");
  if (found.affinity) words.emplace_back("affinity");
  if (found.lacks_gpu_labels) words.emplace_back("lacks");
  if (found.cordon) words.emplace_back("cordon");
  EXPECT_EQ(found.any(), !words.empty());
  return Join(words, " ");
}

std::string RequiredTerms(const std::string& terms) {
  return "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: "
         "{nodeSelectorTerms: [" +
         terms + "]}}}";
}

TEST(Placement, Selector) {
  const std::pair<const char*, const char*> rows[] = {
      {"", ""},
      {"pool: a", ""},
      {"pool: a, size: '80'", ""},
      {"fast: ''", ""},
      {"pool: b", "selector"},
      {"pool: a, size: '9'", "selector"},
      {"spot: ''", "selector"},
      {"nvidia.com/gpu.product: L4", "selector lacks"},
      {"nvidia.com/gpu.product: L4, pool: b", "selector"},
      {"nvidia.com/gpu.present: 'false'", "selector"}};
  for (const auto& [labels, expected] : rows)
    EXPECT_EQ(ObstaclesText(std::string("nodeSelector: {") + labels + "}"), expected) << labels;
}

TEST(Placement, Expression) {
  const std::pair<const char*, const char*> rows[] = {
      {"key: pool, operator: In, values: [b, a]", ""},
      {"key: pool, operator: In, values: [b]", "affinity"},
      {"key: spot, operator: In, values: ['']", "affinity"},
      {"key: pool, operator: NotIn, values: [b]", ""},
      {"key: spot, operator: NotIn, values: [b]", ""},
      {"key: pool, operator: NotIn, values: [a]", "affinity"},
      {"key: pool, operator: NotIn, values: []", "affinity"},
      {"key: pool, operator: NotIn, values: ['no label']", "affinity"},
      {"key: fast, operator: Exists", ""},
      {"key: fast, operator: Exists, values: [a]", "affinity"},
      {"key: spot, operator: Exists", "affinity"},
      {"key: spot, operator: DoesNotExist", ""},
      {"key: fast, operator: DoesNotExist", "affinity"},
      {"key: size, operator: Gt, values: ['9']", ""},
      {"key: size, operator: Gt, values: ['80']", "affinity"},
      {"key: size, operator: Gt, values: ['1', '2']", "affinity"},
      {"key: size, operator: Lt, values: ['100']", ""},
      {"key: size, operator: Lt, values: ['80']", "affinity"},
      {"key: pool, operator: Lt, values: ['1']", "affinity"},
      {"key: spot, operator: Lt, values: ['1']", "affinity"},
      {"key: size, operator: Near, values: ['80']", "affinity"},
      {"key: nvidia.com/gpu.memory, operator: Gt, values: ['1']", "affinity lacks"}};
  for (const auto& [expression, expected] : rows) {
    EXPECT_EQ(
        ObstaclesText(RequiredTerms(std::string("{matchExpressions: [{") + expression + "}]}")),
        expected)
        << expression;
  }
}

TEST(Placement, OneTermMustMatchAsAWhole) {
  const std::string yes = "{key: pool, operator: Exists}", no = "{key: spot, operator: Exists}";
  const std::string name = "matchFields: [{key: metadata.name, operator: In, values: ";
  const std::pair<std::string, const char*> rows[] = {
      {"", "affinity"},
      {"{}", "affinity"},
      {"{matchExpressions: [" + no + "]}, {matchExpressions: [" + yes + "]}", ""},
      {"{matchExpressions: [" + yes + ", " + no + "]}", "affinity"},
      {"{" + name + "[n1]}]}", ""},
      {"{" + name + "[n2]}]}", "affinity"},
      {"{" + name + "[n1]}], matchExpressions: [" + no + "]}", "affinity"}};
  for (const auto& [terms, expected] : rows)
    EXPECT_EQ(ObstaclesText(RequiredTerms(terms)), expected) << terms;
  EXPECT_EQ(ObstaclesText("nodeSelector: {pool: b}, " + RequiredTerms("{}")), "selector affinity");
  EXPECT_EQ(ObstaclesText("affinity: {nodeAffinity: {"
                          "preferredDuringSchedulingIgnoredDuringExecution: [{preference: {}}]}}"),
            "");
}

TEST(Placement, TaintsAndCordons) {
  constexpr char kTeam[] = "taints: [{key: team, value: '7', effect: NoSchedule}]";
  constexpr char kTeamText[] = "team=7:NoSchedule";
  const struct {
    const char *tolerations, *node, *expected;
  } rows[] = {
      {"", kTeam, kTeamText},
      {"{key: team, value: '7'}", kTeam, ""},
      {"{key: team, operator: Equal, value: '7', effect: NoSchedule}", kTeam, ""},
      {"{key: team, value: '8'}", kTeam, kTeamText},
      {"{key: team}", kTeam, kTeamText},
      {"{key: other, operator: Exists}", kTeam, kTeamText},
      {"{key: other, operator: Exists}, {key: team, operator: Exists}", kTeam, ""},
      {"{operator: Exists}", kTeam, ""},
      {"{operator: Exists, effect: NoExecute}", kTeam, kTeamText},
      {"{key: team, operator: Gt, value: '6'}", kTeam, ""},
      {"{key: team, operator: Lt, value: '7'}", kTeam, kTeamText},
      {"{key: a, operator: Gt, value: '6'}", "taints: [{key: a, value: '07', effect: NoSchedule}]",
       "a=07:NoSchedule"},
      {"", "taints: [{key: a, effect: PreferNoSchedule}]", ""},
      {"{key: a}", "taints: [{key: a, effect: NoSchedule}, {key: b, effect: NoExecute}]",
       "b:NoExecute"},
      {"", "unschedulable: true", "cordon"},
      {"", "unschedulable: false", ""},
      {"{key: team, operator: Exists}", "unschedulable: true", "cordon"},
      {"{key: node.kubernetes.io/unschedulable, operator: Exists}", "unschedulable: true", ""}};
  for (const auto& [tolerations, node, expected] : rows) {
    EXPECT_EQ(ObstaclesText(std::string("tolerations: [") + tolerations + "]", node), expected)
        << tolerations << " on " << node;
  }
}

TEST(Placement, UncheckedConstraints) {
  const std::pair<const char*, const char*> rows[] = {
      {"volumes: [{emptyDir: {}}], affinity: {nodeAffinity: {a: b}, podAffinity: {}}", ""},
      {"volumes: [{emptyDir: {}}, {persistentVolumeClaim: {claimName: a}}]", "volume claims"},
      {"volumes: [{ephemeral: {}}]", "volume claims"},
      {"affinity: {podAffinity: {a: b}}", "pod affinity"},
      {"affinity: {podAntiAffinity: {a: b}}", "pod affinity"},
      {"topologySpreadConstraints: [{maxSkew: 1}]", "topology spread constraints"}};
  for (const auto& [spec, expected] : rows)
    EXPECT_EQ(Join(UncheckedConstraints(PodWithSpec(spec)), ", "), expected) << spec;
}

TEST(Placement, OnlyValidLabelKeysBecomeFields) {
  EXPECT_EQ(NodeLabelFields(PodWithSpec("nodeSelector: {b: x, \"c': [\": y, '*': z}, " +
                                        RequiredTerms("{matchExpressions: [{key: a.org/a}]}"))),
            "'a.org/a', 'b'");
}

}  // namespace
}  // namespace ndp::kubectl
