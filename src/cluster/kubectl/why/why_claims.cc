// What the ResourceClaims of a pod without a node tell.
#include <fmt/format.h>

#include <algorithm>

#include "kubectl/why/why.h"
#include "report/dra_files.h"

namespace ndp::kubectl {

std::vector<doc::Value> RequestsOf(const doc::Value& claim) {
  std::vector<doc::Value> requests;
  for (const doc::Value& request : claim.At("spec").At("devices").At("requests").items()) {
    if (request.Find("exactly") != nullptr) requests.push_back(request.At("exactly"));
    std::ranges::copy(request.At("firstAvailable").items(), std::back_inserter(requests));
  }
  return requests;
}

std::vector<doc::Value> ResultsOf(const doc::Value& claim) {
  std::vector<doc::Value> results =
      claim.At("status").At("allocation").At("devices").At("results").items();
  std::erase_if(results, [](const doc::Value& result) {
    return result.TextAt("driver") != report::kDraDriver;
  });
  return results;
}

Answer ExplainClaimObjects(const PodFacts& facts) {
  const std::string name_space = facts.pod.At("metadata").TextAt("namespace");
  for (const PodClaim& claim : facts.claims) {
    if (claim.name.empty()) {
      Answer answer{.text = "no claim has been made from its template " + claim.template_name,
                    .next_step = fmt::format(
                        "check that it exists: kubectl get resourceclaimtemplate -n {} {}",
                        name_space, claim.template_name)};
      const doc::Value event = NewestEvent(facts.events, {"FailedResourceClaimCreation"});
      if (!event.is_null())
        answer.details.push_back("An event says: " + Quoted(event.TextAt("message")));
      return answer;
    }
    if (claim.is_missing) {
      return {.text = fmt::format("its claim {} does not exist", claim.name),
              .next_step = "create the ResourceClaim in the namespace " + name_space};
    }
    if (!claim.missing_class.empty() && ResultsOf(claim.object).empty()) {
      const bool is_ours = claim.missing_class == kGpuClass || claim.missing_class == kMigClass ||
                           claim.missing_class == kMemoryClass;
      return {.text = fmt::format("its claim {} asks for the DeviceClass {}, which does not exist",
                                  claim.name, claim.missing_class),
              .next_step = is_ours ? "run `helm upgrade` with the value dra.enabled=true"
                                   : "choose a class from `kubectl get deviceclasses`"};
    }
  }
  for (const PodClaim& claim : facts.claims) {
    const std::vector<doc::Value> results = ResultsOf(claim.object);
    if (results.empty()) continue;
    return {.text = fmt::format("its claim {} has {} of node {} already, so it can run only there",
                                claim.name, results.front().TextAt("device"),
                                results.front().TextAt("pool")),
            .next_step =
                "see what the scheduler says about that node, and `kubectl ndp` about its GPUs. "
                "The claim is free again when all its pods have ended"};
  }
  return {};
}

DeviceCounts ClaimedCounts(const PodFacts& facts) {
  DeviceCounts counts;
  for (const PodClaim& claim : facts.claims) {
    // Of alternatives we cannot tell which one is needed.
    for (const doc::Value& request : claim.object.At("spec").At("devices").At("requests").items()) {
      const doc::Value& exactly = request.At("exactly");
      const std::string name = exactly.TextAt("deviceClassName");
      if ((name != kGpuClass && name != kMigClass) || exactly.At("adminAccess").AsBool() == true)
        continue;
      if (exactly.At("capacity").At("requests").Find("memory") != nullptr) continue;  // a share
      counts[name] +=
          std::clamp<std::int64_t>(exactly.At("count").AsInt().value_or(1), 1, 1'000'000);
    }
  }
  return counts;
}

bool ClaimsAreChoosy(const PodFacts& facts) {
  return std::ranges::any_of(facts.claims, [](const PodClaim& claim) {
    return !claim.object.At("spec").At("devices").At("constraints").items().empty() ||
           std::ranges::any_of(RequestsOf(claim.object), [](const doc::Value& request) {
             return !request.At("selectors").items().empty() ||
                    request.TextAt("allocationMode") == "All";
           });
  });
}

}  // namespace ndp::kubectl
