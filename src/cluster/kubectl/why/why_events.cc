// What events tell about a pod. Tenants can write events, so their text is only quoted.
#include <fmt/format.h>

#include <algorithm>
#include <iterator>

#include "base/text.h"
#include "kube/eviction_reasons.h"
#include "kubectl/why/job.h"
#include "kubectl/why/why.h"

namespace ndp::kubectl {
namespace {

constexpr std::string_view kDigits = "0123456789";
// Of the hash in the name of a ReplicaSet. It has no vowels.
constexpr std::string_view kHashLetters = "0123456789bcdfghjklmnpqrstvwxz";

bool ConsistsOf(std::string_view text, std::string_view letters) {
  return !text.empty() && text.find_first_not_of(letters) == std::string_view::npos;
}

// "0" for "train-0" and "train". Empty if the name does not begin so.
std::string_view After(std::string_view name, std::string_view stem) {
  return name.starts_with(fmt::format("{}-", stem)) ? name.substr(stem.size() + 1) : "";
}

}  // namespace

std::string TimeOf(const doc::Value& event) {
  return std::max({event.TextAt("lastTimestamp"), event.TextAt("eventTime"),
                   event.At("series").TextAt("lastObservedTime")})
      .substr(0, 19);
}

doc::Value NewestEvent(const std::vector<doc::Value>& events,
                       std::initializer_list<std::string_view> reasons) {
  doc::Value newest;
  for (const std::string_view reason : reasons) {
    for (const doc::Value& event : events) {
      if (WildcardMatch(reason, event.TextAt("reason")) && TimeOf(event) >= TimeOf(newest))
        newest = event;
    }
  }
  return newest;
}

bool MayCreate(const doc::Value& owner, std::string_view name) {
  const std::string kind = owner.TextAt("kind"), own = owner.TextAt("name");
  if (!IsDns1123Subdomain(ToLower(kind))) return false;
  if (own == name) return true;
  std::string_view end = After(name, own);
  if (kind == "StatefulSet") return ConsistsOf(end, kDigits);
  // The name is that of a Deployment or a CronJob.
  if (kind == "ReplicaSet" && ConsistsOf(After(own, name), kHashLetters)) return true;
  if (kind == "Job" && After(own, name).size() > kRandomLetters &&
      ConsistsOf(After(own, name), kDigits))
    return true;
  // The pods of an indexed Job have their number before the random letters.
  if (kind == "Job" && ConsistsOf(end.substr(0, end.find('-')), kDigits))
    end.remove_prefix(end.find('-') + 1);
  return end.size() == kRandomLetters && !end.contains('-');
}

doc::Value RefusalOfPod(const std::string& name, const std::vector<doc::Value>& events) {
  std::vector<doc::Value> of_owners;
  std::ranges::copy_if(events, std::back_inserter(of_owners), [&name](const doc::Value& event) {
    return MayCreate(event.At("involvedObject"), name);
  });
  const doc::Value event = NewestEvent(of_owners, {"SuccessfulCreate", "FailedCreate"});
  return event.TextAt("reason") == "FailedCreate" ? event : doc::Value();
}

std::string StepForRefusal(std::string_view message) {
  return message.contains("RuntimeClass")
             ? "create the RuntimeClass. If it is NVIDIA's and the nodes use the strategy "
               "driver-mounts, cdi-mounts or cdi-cri, you can remove runtimeClassName instead"
             : "check its pod template, and the quotas and policies of the namespace";
}

Answer ExplainMissingPod(const std::string& name, const std::vector<doc::Value>& events) {
  if (const doc::Value event = RefusalOfPod(name, events); !event.is_null()) {
    const doc::Value& owner = event.At("involvedObject");
    const std::string message = event.TextAt("message");
    return {.text = fmt::format("there is no such pod: {} {} cannot create it",
                                owner.TextAt("kind"), owner.TextAt("name")),
            .details = {"An event says: " + Quoted(message)},
            .next_step = StepForRefusal(message)};
  }
  Answer answer{
      .text = "there is no such pod",
      .next_step = "check the name with `kubectl get pods`. For another namespace, use -n"};
  const bool was_evicted = std::ranges::any_of(events, [&name](const doc::Value& each) {
    return each.TextAt("reason") == kube::kGpuEviction &&
           each.At("involvedObject").TextAt("name") == name;
  });
  if (was_evicted) answer.next_step = "look for its replacement with `kubectl get pods`";
  return answer;
}

}  // namespace ndp::kubectl
