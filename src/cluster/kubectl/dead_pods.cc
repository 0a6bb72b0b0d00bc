#include "kubectl/dead_pods.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <ranges>
#include <vector>

#include "base/one_line.h"
#include "base/text.h"
#include "kube/names.h"
#include "kubectl/plugin.h"

namespace ndp::kubectl {

void DeadPods::Add(const doc::Value& pod) {
  if (pod.At("status").TextAt("phase") != "Failed" || !IsPluginPod(pod)) return;
  const doc::Value& metadata = pod.At("metadata");
  std::vector<std::string> selector;
  for (const char* label : {"app.kubernetes.io/name", "app.kubernetes.io/instance"}) {
    const std::string value = metadata.At("labels").TextAt(label);
    if (!value.empty()) selector.push_back(fmt::format("{}={}", label, value));
  }
  groups_[{kube::CheckedName(metadata.TextAt("namespace")), Join(selector, ",")}].insert(
      kube::CheckedName(metadata.TextAt("name")));
}

std::string DeadPods::CommandFor(const Group& group) const {
  const auto& [name_space, selector] = group;
  if (selector.empty()) {
    return fmt::format("kubectl -n {} delete pod {}", name_space,
                       fmt::join(groups_.at(group), " "));
  }
  return fmt::format("kubectl -n {} delete pod -l {} --field-selector status.phase=Failed",
                     name_space, selector);
}

std::string DeadPods::Text(std::size_t width) const {
  constexpr std::size_t kMostNames = 3;
  std::string text;
  for (const auto& [group, pods] : groups_) {
    const std::string sentence = fmt::format(
        "Failed pods of the device plugin, such as those left by a node shutdown, block its "
        "rollouts: {}{}. Next step:",
        fmt::join(pods | std::views::take(kMostNames), ", "),
        pods.size() > kMostNames ? fmt::format(" and {} more", pods.size() - kMostNames) : "");
    text += fmt::format("\n{}  {}\n", Wrap(sentence, 0, width), Printable(CommandFor(group)));
  }
  return text;
}

doc::Value DeadPods::ToJson() const {
  doc::Value all = doc::Value::List();
  for (const auto& [group, pods] : groups_) {
    all.Append(doc::MapOf({{"namespace", group.first},
                           {"pods", std::vector<doc::Value>(pods.begin(), pods.end())},
                           {"nextStep", CommandFor(group)}}));
  }
  return all;
}

}  // namespace ndp::kubectl
