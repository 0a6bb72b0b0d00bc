#include "dra/sole_claims.h"

#include <algorithm>
#include <map>
#include <string_view>

namespace ndp::dra {
namespace {

// Kubernetes names the claim that it makes for a pod POD-ENTRY-xxxxx. It cuts the first two parts
// if they are long, and the random part has no vowels.
bool IsMadeForItsPod(const Claim& claim) {
  constexpr std::size_t kRandom = 5, kCutFrom = 60, kLeastKept = 8;
  const std::string_view name = claim.name;
  if (claim.pods.size() != 1 || name.size() <= kRandom) return false;
  const std::string_view stem = name.substr(0, name.size() - kRandom);
  const std::string& pod = claim.pods.front().name;
  if (name.find_first_not_of("bcdfghjklmnpqrstvwxz2456789", stem.size()) !=
      std::string_view::npos) {
    return false;
  }
  if (name.size() >= kCutFrom) return stem.starts_with(pod.substr(0, kLeastKept));
  return stem.size() > pod.size() + 2 && stem.starts_with(pod + "-") && stem.ends_with('-');
}

// A container can take one request of a claim.
bool HasOneRequest(const Claim& claim) {
  return std::ranges::all_of(claim.devices, [&claim](const ClaimDevice& device) {
    return device.request == claim.devices.front().request;
  });
}

}  // namespace

std::set<std::string> FindSoleClaims(const std::vector<Claim>& claims) {
  // Any pod of its namespace can join a claim that a person has made.
  std::set<std::string_view> with_open_claim;
  std::map<std::string_view, int> in_namespace, of_pod;
  for (const Claim& claim : claims) {
    if (claim.is_adopted()) return {};  // its namespace is not known
    if (!IsMadeForItsPod(claim)) with_open_claim.insert(claim.claim_namespace);
    ++in_namespace[claim.claim_namespace];
    for (const report::DraPod& pod : claim.pods) ++of_pod[pod.uid];
  }
  std::set<std::string> sole;
  for (const Claim& claim : claims) {
    const bool is_alone = with_open_claim.contains(claim.claim_namespace)
                              ? in_namespace[claim.claim_namespace] == 1
                              : of_pod[claim.pods.front().uid] == 1;
    if (is_alone && HasOneRequest(claim)) sole.insert(claim.uid);
  }
  return sole;
}

}  // namespace ndp::dra
