#include "agent/node_labeler.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <ranges>
#include <utility>

#include "base/log.h"
#include "base/text.h"

namespace ndp::agent {
namespace {

// As a patch: null removes a label. To take over a label is a change too.
doc::Value LabelChanges(const doc::Value& node, const labels::Labels& wanted) {
  const labels::Labels own = OwnLabels(node);
  doc::Value changes = doc::Value::Map();
  for (const auto& [name, value] : wanted) {
    if (node.At("labels").At(name).AsString() != value || !own.contains(name))
      changes.Set(name, value);
  }
  for (const std::string& name : std::views::keys(own)) {
    if (!wanted.contains(name)) changes.Set(name, doc::Value());
  }
  return changes;
}

// The value of kLabelsAnnotation after these changes.
std::string OwnLabelsAfter(const doc::Value& changes, const doc::Value& node) {
  labels::Labels own = OwnLabels(node);
  for (const doc::Value::Entry& change : changes.entries()) {
    own.try_emplace(change.key);
    if (change.value.is_null()) own.erase(change.key);
  }
  return fmt::format("{}", fmt::join(std::views::keys(own), ","));
}

}  // namespace

labels::Labels OwnLabels(const doc::Value& metadata) {
  labels::Labels own;
  const std::string listed = metadata.At("annotations").TextAt(kLabelsAnnotation);
  for (const std::string_view name : Split(listed, ',')) {
    const doc::Value* value = metadata.At("labels").Find(name);
    if (name.starts_with("nvidia.com/") && value != nullptr) own.emplace(name, value->Text());
  }
  return own;
}

kube::ApiRequest NodeMetadataPatch(const doc::Value& seen, doc::Value changes) {
  changes.Set("resourceVersion", seen.At("resourceVersion"));
  return {.method = kube::ApiRequest::Method::kPatch,
          .path = "/api/v1/nodes/" + seen.TextAt("name"),
          .body = doc::MapOf({{"metadata", std::move(changes)}}),
          .metadata_only = true};
}

NodeLabeler::NodeLabeler(os::EventLoop& loop, const Clock& clock, kube::ApiClient& api)
    : api_(api),
      election_(loop, clock, FormatWallTime(clock.Wall()), std::chrono::minutes(1),
                [this] { task_.Start(); }),
      batches_(loop, [this] { task_.Start(); }),
      task_(loop, "the node's labels are not set",
            [this](kube::ApiClient::Done done) { Send(std::move(done)); }) {}

void NodeLabeler::Publish(const labels::Labels& labels) {
  if (wanted_ == labels) return;
  wanted_ = labels;
  applied_ = false;
  task_.Start();
}

void NodeLabeler::OnNode(const doc::Value& metadata) {
  node_ = metadata;
  task_.Start();
}

void NodeLabeler::Send(kube::ApiClient::Done done) {
  if (!wanted_ || node_.is_null() || node_.TextAt("resourceVersion") == outdated_version_) {
    return done({.status = 304});
  }
  const std::string writer = node_.At("annotations").TextAt(kWriterAnnotation);
  doc::Value changes = batches_.WithoutRefused(LabelChanges(node_, *wanted_));
  const bool right =
      changes.entries().empty() &&
      node_.At("annotations").TextAt(kLabelsAnnotation) == OwnLabelsAfter(changes, node_);
  doc::Value annotations = doc::MapOf({{kWriterAnnotation, election_.name()}});

  // Labels that are right still get our name if the node has an older one, or has never had ours.
  const bool is_signed = writer >= election_.name() || (writer.empty() && applied_);
  if (is_signed) applied_ = writer <= election_.name() && (applied_ || right);
  if (right && is_signed) return done({.status = 304});
  const Election::Move move = election_.Decide(writer, applied_);
  if (move == Election::Move::kWait) return done({.status = 304});
  if (move == Election::Move::kAsk) {
    return Patch(doc::MapOf({{"annotations", std::move(annotations)}}),
                 [this, done = std::move(done)](kube::ApiResponse answer) mutable {
                   election_.OnAsked();
                   done(std::move(answer));
                 });
  }
  changes = batches_.Next(std::move(changes));
  annotations.Set(kLabelsAnnotation, OwnLabelsAfter(changes, node_));
  const std::size_t count = changes.entries().size();
  Patch(doc::MapOf({{"annotations", std::move(annotations)}, {"labels", std::move(changes)}}),
        [this, count, sent = *wanted_, done = std::move(done)](kube::ApiResponse answer) mutable {
          const bool goes_on = batches_.OnAnswer(answer);
          applied_ = answer.status == 200 && wanted_ == sent && !goes_on;
          if (answer.status == 200 && count > 0) log::Info("node labelled", {{"changes", count}});
          if (goes_on) {
            task_.Start();
            answer = {.status = 304};
          }
          done(std::move(answer));
        });
}

void NodeLabeler::Patch(doc::Value changes, kube::ApiClient::Done done) {
  api_.Send(NodeMetadataPatch(node_, std::move(changes)),
            [this, version = node_.TextAt("resourceVersion"),
             done = std::move(done)](kube::ApiResponse answer) mutable {
              // The node has changed or is deleted. OnNode tries again.
              if (answer.status == 409 || answer.status == 404) answer = {.status = 304};
              // After a patch that changes nothing, the watch brings nothing.
              if (answer.ok() && answer.body.At("metadata").TextAt("resourceVersion") != version)
                outdated_version_ = version;
              done(std::move(answer));
            });
}

}  // namespace ndp::agent
