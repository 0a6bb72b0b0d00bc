#include "holders/evidence.h"

#include <gtest/gtest.h>

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "holders/claim_files.h"

namespace ndp::holders {
namespace {

dra::Claim ClaimOfTwoGpusAndPods() {
  dra::Claim claim{{"ns", "job", "uid"}, /*pool=*/"n1"};
  claim.devices = {{.name = "gpu-0"}, {.name = "gpu-1"}};
  claim.pods = {{"first", "first-uid"}, {"second", "second-uid"}};
  return claim;
}

TEST(EvidenceTest, AClaimHasEndedOnlyIfBothSourcesShowIt) {
  using enum ApiWord;
  using enum Evidence;
  const KubeletView idle{.pods = {"kube-system/ndp"}};
  const KubeletView waiting{.without_devices = {"ns/job"}};
  const struct {
    const char* what;
    ApiWord api;
    std::optional<KubeletView> kubelet;
    Evidence wanted;
    bool overtaken = false;
  } rows[] = {
      {"allocated", kAllocated, idle, kUsed, true},
      {"allocated, and the kubelet is silent", kAllocated, std::nullopt, kUsed},
      {"deleted", kGone, KubeletView(), kEnded},
      {"deleted, and the kubelet is silent", kGone, std::nullopt, kUnknown, true},
      {"the API server is silent", kNone, idle, kUnknown, true},
      {"a container has it", kGone, {{.prepared = {{CdiNameOf("uid", "gpu-1"), {}}}}}, kUsed},
      {"a container has a claim with a longer UID",
       kGone,
       {{.prepared = {{CdiNameOf("uid-x", "gpu-0"), {}}}}},
       kEnded},
      {"the kubelet has stored it", kGone, {{.record = R"({"ClaimUID":"uid"})"}}, kUsed},
      {"the same, as quoted JSON", kGone, {{.record = R"({\"ClaimUID\":\"uid\"})"}}, kUsed},
      {"the kubelet has stored others", kGone, {{.record = R"(["uid-x","x-uid"])"}}, kEnded},
      {"a container has a claim of its name", kGone, waiting, kUsed},
      {"a container waits for its successor", kReplaced, waiting, kEnded},
      {"one pod has volumes", kReplaced, {{.pods_with_volumes = {"second-uid"}}}, kUnknown, true},
      {"another pod has volumes", kGone, {{.pods_with_volumes = {"other-uid"}}}, kEnded},
      {"refused, and its pods have ended", kRefused, idle, kEnded},
      {"refused, and one pod runs", kRefused, {{.pods = {"ns/second"}}}, kUnknown},
      {"refused, and a namesake runs", kRefused, {{.pods = {"other/second"}}}, kEnded},
      {"refused, and only static pods run", kRefused, {{.pods = {"ns/etcd-n1"}}}, kUnknown},
      {"refused, and its GPU is allocated again", kRefused, KubeletView(), kEnded, true},
      {"moved, and its pods have ended", kMoved, idle, kEnded},
      {"moved, and one pod runs", kMoved, {{.pods = {"ns/first"}}}, kUnknown, true},
  };
  for (const auto& row : rows) {
    const Testimony said{row.api, row.kubelet ? &*row.kubelet : nullptr, row.overtaken};
    EXPECT_EQ(Judge(ClaimOfTwoGpusAndPods(), said), row.wanted) << row.what;
  }
}

TEST(EvidenceTest, TheListOfPodsCannotEndAClaimWhosePodsAreUnknown) {
  dra::Claim claim = ClaimOfTwoGpusAndPods();
  claim.pods.clear();
  const KubeletView kubelet{.pods = {"ns/any"}};
  for (const ApiWord api : {ApiWord::kRefused, ApiWord::kMoved})
    EXPECT_EQ(Judge(claim, {api, &kubelet}), Evidence::kUnknown);
}

TEST(EvidenceTest, AnAdoptedClaimEndsIfItsGpuIsAllocatedAgainOrTheNodeWasReset) {
  const dra::Claim adopted{{.uid = "uid"}};
  const KubeletView other{.from_before_reset = {"other"}}, reset{.from_before_reset = {"uid"}};
  EXPECT_EQ(Judge(adopted, {.kubelet = &other}), Evidence::kUnknown);
  EXPECT_EQ(Judge(adopted, {.kubelet = &other, .overtaken = true}), Evidence::kEnded);
  EXPECT_EQ(Judge(adopted, {.kubelet = &reset}), Evidence::kEnded);
}

TEST(EvidenceTest, AnAnswerThatMakesNoSenseIsARefusal) {
  using enum ApiWord;
  using Pods = std::vector<report::DraPod>;
  const std::vector<report::DraResult> both = {{"r", "n1", "gpu-0"}, {"r", "n1", "gpu-1"}};
  const struct {
    const char* what;
    report::DraAnswer answer;
    ApiWord wanted;
  } rows[] = {
      {"the same devices", {.uid = "uid", .results = both}, kAllocated},
      {"only one of them", {.uid = "uid", .results = {both[0]}}, kMoved},
      {"replaced", {.uid = "uid", .error = "new", .absent = report::kClaimReplaced}, kReplaced},
      {"another claim is gone", {.uid = "other", .absent = report::kClaimGone}, kRefused},
      {"another claim is allocated", {.uid = "other", .results = both}, kRefused},
      {"a bad name of a pod", {.uid = "uid", .pods = {{"a", "a"}, {"b\n", "b"}}}, kRefused},
      {"a bad UID of a pod", {.uid = "uid", .pods = {{"a", "../a"}}}, kRefused},
      {"the most pods", {.uid = "uid", .results = both, .pods = Pods(256, {"a", "a"})}, kAllocated},
      {"too many pods", {.uid = "uid", .results = both, .pods = Pods(257, {"a", "a"})}, kRefused},
  };
  dra::Claim claim = ClaimOfTwoGpusAndPods();
  for (const auto& row : rows)
    EXPECT_EQ(ReadReply(claim, row.answer, "renamed").word, row.wanted) << row.what;
  claim.pool.clear();
  EXPECT_EQ(ReadReply(claim, rows[0].answer, "n1").word, kAllocated);
  EXPECT_EQ(ReadReply(claim, rows[0].answer, "n2").word, kMoved);
}

}  // namespace
}  // namespace ndp::holders
