#include "agent/presence_labels.h"

#include <algorithm>
#include <string>
#include <utility>

#include "agent/node_labeler.h"
#include "base/text.h"

namespace ndp::agent {

bool IsPresentByNfd(const doc::Value& metadata) {
  // As in the chart's affinity.
  constexpr std::pair<std::string_view, std::string_view> kLabels[] = {
      {"pci-10de.present", "true"},
      {"pci-0300_10de.present", "true"},
      {"pci-0302_10de.present", "true"},
      {"cpu-model.vendor_id", "NVIDIA"}};
  // It lists its labels there, without its own prefix.
  const std::string listed =
      metadata.At("annotations").TextAt("nfd.node.kubernetes.io/feature-labels");
  return std::ranges::any_of(kLabels, [&](const auto& label) {
    const std::string name = "feature.node.kubernetes.io/" + std::string(label.first);
    return metadata.At("labels").TextAt(name) == label.second &&
           std::ranges::count(Split(listed, ','), label.first) > 0;
  });
}

PresenceLabels::PresenceLabels(os::EventLoop& loop, kube::ApiClient& api)
    : api_(api),
      task_(loop, "the node is not labelled as a GPU node",
            [this](kube::ApiClient::Done done) { Send(std::move(done)); }) {}

void PresenceLabels::OnNode(const doc::Value& metadata, std::vector<std::string_view> wanted) {
  node_ = metadata;
  wanted_ = std::move(wanted);
  task_.Start();
}

void PresenceLabels::Send(kube::ApiClient::Done done) {
  const doc::Value& present = node_.At("labels");
  doc::Value missing = doc::Value::Map();
  for (const std::string_view name : wanted_) {
    if (present.Find(name) == nullptr) missing.Set(name, "true");
  }
  const bool switched_off = present.TextAt(kGpuPresent) == "false";
  if (switched_off || missing.entries().empty()) return done({.status = 304});
  api_.Send(NodeMetadataPatch(node_, doc::MapOf({{"labels", std::move(missing)}})),
            [done = std::move(done)](kube::ApiResponse answer) mutable {
              // The node has changed. OnNode tries again.
              if (answer.status == 409) answer = {.status = 304};
              done(std::move(answer));
            });
}

}  // namespace ndp::agent
