#include "dra/sole_claims.h"

#include <gtest/gtest.h>

namespace ndp::dra {
namespace {

Claim ClaimOfPod(const std::string& name, const std::string& pod, const std::string& space = "ml") {
  Claim claim;
  claim.claim_namespace = space;
  claim.name = claim.uid = name;
  claim.pods = {{.name = pod, .uid = pod}};
  claim.devices = {{.request = "gpu", .name = "gpu-0"}, {.request = "gpu", .name = "gpu-1"}};
  return claim;
}

TEST(SoleClaims, AreThoseThatNoContainerCanSplitOrCombine) {
  const Claim a = ClaimOfPod("a-gpu-x7k2p", "a"), b = ClaimOfPod("b-extended-resources-9zzqv", "b");
  Claim two_requests = a;
  two_requests.devices.back().request = "other";
  const Claim cut = ClaimOfPod(std::string(54, 'p') + "-gpx7k2p", std::string(63, 'p'));
  const struct {
    const char* what;
    std::vector<Claim> claims;
    std::set<std::string> sole;
  } rows[] = {
      {"one for each pod", {a, b, cut}, {a.uid, b.uid, cut.uid}},
      {"two of one pod", {a, ClaimOfPod("a-more-x7k2p", "a"), b}, {b.uid}},
      {"two requests", {two_requests, b}, {b.uid}},
      {"a named claim alone", {ClaimOfPod("shared", "c")}, {"shared"}},
      {"a pod can join a named claim", {a, ClaimOfPod("c-gpu-claim", "c")}, {}},
      {"but not in another namespace", {a, ClaimOfPod("shared", "c", "ops")}, {a.uid, "shared"}},
      {"an adopted claim", {a, Claim()}, {}},
  };
  for (const auto& row : rows) EXPECT_EQ(FindSoleClaims(row.claims), row.sole) << row.what;
}

}  // namespace
}  // namespace ndp::dra
