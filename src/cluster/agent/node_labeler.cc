#include "agent/node_labeler.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <ranges>
#include <utility>

#include "base/log.h"
#include "base/text.h"

namespace ndp::agent {
namespace {

constexpr Duration kTimeToObject = std::chrono::seconds(10);

// As a patch: null removes a label.
doc::Value LabelChanges(const doc::Value& node, const labels::Labels& wanted) {
  const doc::Value& present = node.At("labels");
  doc::Value changes = doc::Value::Map();
  for (const auto& [name, value] : wanted) {
    if (present.At(name).AsString() != value) changes.Set(name, value);
  }
  const std::string ours = node.At("annotations").TextAt(kLabelsAnnotation);
  for (const std::string_view name : Split(ours, ',')) {
    if (name.starts_with("nvidia.com/") && present.Find(name) != nullptr &&
        !wanted.contains(std::string(name))) {
      changes.Set(name, doc::Value());
    }
  }
  return changes;
}

}  // namespace

kube::ApiRequest NodeMetadataPatch(const doc::Value& seen, doc::Value changes) {
  changes.Set("resourceVersion", seen.At("resourceVersion"));
  return {.method = kube::ApiRequest::Method::kPatch,
          .path = "/api/v1/nodes/" + seen.TextAt("name"),
          .body = doc::MapOf({{"metadata", std::move(changes)}}),
          .metadata_only = true};
}

NodeLabeler::NodeLabeler(os::EventLoop& loop, const Clock& clock, kube::ApiClient& api)
    : loop_(loop),
      clock_(clock),
      api_(api),
      writer_(FormatWallTime(clock.Wall())),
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
  const std::string names = fmt::format("{}", fmt::join(std::views::keys(*wanted_), ","));
  doc::Value changes = LabelChanges(node_, *wanted_);
  const bool right =
      changes.entries().empty() && node_.At("annotations").TextAt(kLabelsAnnotation) == names;
  doc::Value annotations = doc::MapOf({{kWriterAnnotation, writer_}});

  if (writer > writer_) {
    // The newer agent may be gone after a rollback, and we cannot read pods. So change only the
    // annotation. If that agent still runs, it changes it back, and no label has moved.
    applied_ = false;
    if (right || !TakeTurn()) return done({.status = 304});
    return Patch(doc::MapOf({{"annotations", std::move(annotations)}}),
                 [this, done = std::move(done)](kube::ApiResponse answer) mutable {
                   Wait(objection_, kTimeToObject);
                   done(std::move(answer));
                 });
  }
  if (writer == writer_ || (writer.empty() && applied_)) {
    applied_ = applied_ || right;
    if (right || objection_ || (applied_ && !TakeTurn())) return done({.status = 304});
  }
  annotations.Set(kLabelsAnnotation, names);
  const std::size_t count = changes.entries().size();
  Patch(doc::MapOf({{"annotations", std::move(annotations)}, {"labels", std::move(changes)}}),
        [this, count, sent = *wanted_, done = std::move(done)](kube::ApiResponse answer) mutable {
          applied_ = answer.status == 200 && wanted_ == sent;
          if (answer.status == 200 && count > 0) log::Info("node labelled", {{"changes", count}});
          done(std::move(answer));
        });
}

void NodeLabeler::Patch(doc::Value changes, kube::ApiClient::Done done) {
  api_.Send(NodeMetadataPatch(node_, std::move(changes)),
            [this, version = node_.TextAt("resourceVersion"),
             done = std::move(done)](kube::ApiResponse answer) mutable {
              // The node has changed or is deleted. OnNode tries again.
              if (answer.status == 409 || answer.status == 404) answer = {.status = 304};
              if (answer.ok()) outdated_version_ = version;
              done(std::move(answer));
            });
}

bool NodeLabeler::TakeTurn() {
  if (next_turn_) return false;
  const MonoTime now = clock_.Now();
  if (now - std::exchange(last_turn_, now) > std::chrono::minutes(2)) turns_.Reset();
  Wait(next_turn_, turns_.Next());
  return true;
}

void NodeLabeler::Wait(os::EventLoop::Handle& timer, Duration time) {
  timer = loop_.After(time, [this, &timer] {
    timer.Cancel();
    task_.Start();
  });
}

}  // namespace ndp::agent
