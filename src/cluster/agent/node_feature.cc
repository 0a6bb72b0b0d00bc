#include "agent/node_feature.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "agent/node_labeler.h"
#include "base/log.h"
#include "kube/object.h"

namespace ndp::agent {
namespace {

using doc::MapOf;

doc::Value PodAsOwner(const std::string& name, const std::string& uid) {
  return MapOf({{"apiVersion", "v1"}, {"kind", "Pod"}, {"name", name}, {"uid", uid}});
}

doc::Value DaemonSetAsOwner(const doc::Value& metadata) {
  return MapOf({{"apiVersion", "apps/v1"},
                {"controller", true},
                {"kind", "DaemonSet"},
                {"name", metadata.TextAt("name")},
                {"uid", metadata.TextAt("uid")}});
}

// The pod's DaemonSet and the pod, so that the object is deleted with them.
doc::Value OwnersOf(const doc::Value& pod) {
  const doc::Value& metadata = pod.At("metadata");
  doc::Value owners = doc::Value::List();
  for (doc::Value owner : metadata.At("ownerReferences").items()) {
    // Some clusters accept this field only from users who may change the owner.
    std::erase_if(owner.entries(),
                  [](const auto& field) { return field.key == "blockOwnerDeletion"; });
    std::ranges::sort(owner.entries(), {}, &doc::Value::Entry::key);
    owners.Append(std::move(owner));
  }
  owners.Append(PodAsOwner(metadata.TextAt("name"), metadata.TextAt("uid")));
  return owners;
}

std::string OwningPod(const doc::Value& object) {
  return kube::ItemWith(object.At("metadata").At("ownerReferences"), "kind", "Pod").TextAt("name");
}

// Greater for a newer pod. Pods created in the same second are ordered by name.
std::string CreationOrder(const doc::Value& pod) {
  const doc::Value& metadata = pod.At("metadata");
  return metadata.TextAt("creationTimestamp") + metadata.TextAt("name");
}

// The labels for the next request. Outdated ones always go: a policy judges only those that stay.
labels::Labels NextLabels(const doc::Value& present, const labels::Labels& wanted,
                          LabelBatches& batches) {
  labels::Labels next;
  doc::Value changes = doc::Value::Map();
  for (const auto& [name, value] : wanted) {
    if (present.Find(name) != nullptr) next[name] = present.TextAt(name);
    if (present.At(name).AsString() != value) changes.Set(name, value);
  }
  const doc::Value batch = batches.Next(batches.WithoutRefused(std::move(changes)));
  for (const doc::Value::Entry& change : batch.entries()) next[change.key] = change.value.Text();
  return next;
}

}  // namespace

// The keys are sorted, as in the answers of the server. Then an object that is right already is
// equal to the result.
doc::Value NodeFeatureObject(doc::Value now, const std::string& node, const labels::Labels& labels,
                             const doc::Value& owners) {
  if (now.is_null()) {
    now = MapOf({{"apiVersion", "nfd.k8s-sigs.io/v1alpha1"},
                 {"kind", "NodeFeature"},
                 {"metadata", MapOf({{"name", "nvidia-features-for-" + node}})}});
  }
  doc::Value& metadata = *now.Find("metadata");
  metadata.Set("labels", MapOf({{"nfd.node.kubernetes.io/node-name", node}}));
  if (!owners.items().empty()) metadata.Set("ownerReferences", owners);
  const doc::Value none = doc::Value::Map();
  doc::Value values = none;
  for (const auto& [name, value] : labels) values.Set(name, value);
  now.Set("spec",
          MapOf({{"features", MapOf({{"attributes", none}, {"flags", none}, {"instances", none}})},
                 {"labels", values}}));
  return now;
}

NodeFeature::NodeFeature(os::EventLoop& loop, kube::ApiClient& api, config::Cluster cluster,
                         WallTime started)
    : loop_(loop),
      api_(api),
      cluster_(std::move(cluster)),
      writer_(FormatWallTime(started)),
      batches_(loop,
               [this] {
                 published_.reset();
                 task_.Start();
               }),
      task_(loop, "labels are not published",
            [this](kube::ApiClient::Done done) { Send(std::move(done)); }) {}

Status NodeFeature::Check(const config::Cluster& cluster) {
  for (const auto& [option, value] :
       {std::pair("--node-name (NODE_NAME)", &cluster.node_name),
        std::pair("--namespace (NAMESPACE)", &cluster.pod_namespace)}) {
    if (!value->empty()) continue;
    return Error(Code::kInvalidArgument,
                 fmt::format("{} is required to publish labels as a NodeFeature object", option));
  }
  if (!cluster.pod_uid.empty() && (cluster.pod_name.empty() || cluster.daemonset_name.empty())) {
    return Error(
        Code::kInvalidArgument,
        "--pod-uid (POD_UID) needs --pod-name (POD_NAME) and --daemonset-name (DAEMONSET_NAME)");
  }
  return {};
}

void NodeFeature::Publish(labels::Labels labels) {
  if (labels_ == labels && !labels_.empty()) return;
  labels_ = std::move(labels);
  task_.Start();
  RepairLater();
}

void NodeFeature::PublishOnce(labels::Labels labels, kube::ApiClient::Done done) {
  labels_ = std::move(labels);
  Send(std::move(done));
}

void NodeFeature::OnNode(const doc::Value& metadata) {
  const doc::Value& labels = metadata.At("labels");
  const std::string writer = metadata.At("annotations").TextAt(kWriterAnnotation);
  const bool new_writer = std::exchange(node_writer_, writer) != writer;
  const doc::Value before = std::exchange(node_labels_, labels);
  if (labels_.empty() || before.is_null()) return;
  const auto lost = [&](const auto& ours) {
    return before.TextAt(ours.first) == ours.second && labels.TextAt(ours.first) != ours.second;
  };
  const auto added = [&](const doc::Value::Entry& label) {
    return label.key.starts_with("nvidia.com/") && !labels_.contains(label.key) &&
           before.Find(label.key) == nullptr;
  };
  const auto new_from_nfd = [&](const doc::Value::Entry& label) {
    return label.key.starts_with("feature.node.kubernetes.io/") &&
           before.Find(label.key) == nullptr;
  };
  if (new_writer || std::ranges::any_of(labels_, lost) ||
      std::ranges::any_of(labels.entries(), added)) {
    task_.Start();
    RepairLater();
  }
  // Node Feature Discovery may just have been installed.
  if (std::ranges::any_of(labels.entries(), new_from_nfd)) {
    task_.Start();
    task_.RetryNow();
  }
}

// The object is not watched. So compare it each minute, until the node has our labels.
void NodeFeature::RepairLater() {
  if (repair_) return;
  repair_ = loop_.After(std::chrono::minutes(1), [this] {
    repair_.Cancel();
    published_.reset();
    task_.Start();
    const auto missing = [this](const auto& ours) {
      return node_labels_.TextAt(ours.first) != ours.second;
    };
    if (std::ranges::any_of(labels_, missing)) RepairLater();
  });
}

void NodeFeature::ReadPod(const std::string& name, kube::ApiClient::Done done) {
  api_.Send({.path = fmt::format("/api/v1/namespaces/{}/pods/{}", cluster_.pod_namespace, name),
             .metadata_only = true},
            std::move(done));
}

void NodeFeature::Send(kube::ApiClient::Done done) {
  if (!owners_.is_null() || cluster_.pod_name.empty()) return SendObject(std::move(done));
  auto on_owner = [this, done = std::move(done)](kube::ApiResponse answer) mutable {
    if (!answer.ok() && !kube::IsRefused(answer)) return done(std::move(answer));
    if (answer.ok() && !cluster_.pod_uid.empty()) {
      owners_ = std::vector{DaemonSetAsOwner(answer.body.At("metadata")),
                            PodAsOwner(cluster_.pod_name, cluster_.pod_uid)};
    } else if (answer.ok()) {
      owners_ = OwnersOf(answer.body);
      creation_order_ = CreationOrder(answer.body);
    }
    owner_error_ = answer.error;
    SendObject(std::move(done));
  };
  // NVIDIA's manifests give only the pod's name, and the right to read pods.
  if (cluster_.pod_uid.empty()) return ReadPod(cluster_.pod_name, std::move(on_owner));
  api_.Send({.path = fmt::format("/apis/apps/v1/namespaces/{}/daemonsets/{}",
                                 cluster_.pod_namespace, cluster_.daemonset_name),
             .metadata_only = true},
            std::move(on_owner));
}

void NodeFeature::TakeOverFrom(const std::string& pod, kube::ApiClient::Done done) {
  published_.reset();
  const auto decide = [this, pod](bool is_newer, kube::ApiClient::Done then) {
    // We try again, because the update may be rolled back.
    if (is_newer)
      return then({.status = 409, .error = "the newer pod " + pod + " publishes the labels"});
    SendObject(std::move(then), pod);
  };
  // When that pod is gone, the garbage collector removes it from the owners.
  if (!cluster_.pod_uid.empty()) return decide(other_writer_ > writer_, std::move(done));
  ReadPod(pod, [this, decide, done = std::move(done)](kube::ApiResponse answer) mutable {
    if (!answer.ok() && !kube::IsRefused(answer)) return done(std::move(answer));
    decide(answer.ok() && CreationOrder(answer.body) > creation_order_, std::move(done));
  });
}

void NodeFeature::SendObject(kube::ApiClient::Done done, const std::string& former_owner) {
  const std::string all = fmt::format("/apis/nfd.k8s-sigs.io/v1alpha1/namespaces/{}/nodefeatures",
                                      cluster_.pod_namespace);
  const std::string own = fmt::format("{}/nvidia-features-for-{}", all, cluster_.node_name);
  kube::ReadAndChange(
      api_, own,
      [this, all, own, former_owner](const doc::Value& now) -> std::optional<kube::ApiRequest> {
        sent_ = labels_;
        const std::string pod = OwningPod(now);
        if (!owners_.is_null() && pod != cluster_.pod_name && pod != former_owner)
          other_owner_ = pod;
        doc::Value annotations = now.At("metadata").At("annotations");
        other_writer_ = annotations.TextAt(kWriterAnnotation);
        if (!other_owner_.empty()) return std::nullopt;
        const bool left_behind = !cluster_.pod_uid.empty() && other_writer_ != writer_;
        if (!now.is_null() && published_ == labels_ && !left_behind) return std::nullopt;
        const labels::Labels next = NextLabels(now.At("spec").At("labels"), labels_, batches_);
        doc::Value object = NodeFeatureObject(now, cluster_.node_name, next, owners_);
        if (!cluster_.pod_uid.empty()) {
          if (!annotations.is_map()) annotations = doc::Value::Map();
          annotations.Set(kWriterAnnotation, writer_);
          object.Find("metadata")->Set("annotations", std::move(annotations));
        }
        if (object == now && !batches_.is_probing()) return std::nullopt;
        has_batch_ = true;
        using Method = kube::ApiRequest::Method;
        return kube::ApiRequest{.method = now.is_null() ? Method::kCreate : Method::kUpdate,
                                .path = now.is_null() ? all : own,
                                .body = std::move(object)};
      },
      [this, former_owner, done = std::move(done)](kube::ApiResponse answer) mutable {
        if (std::exchange(has_batch_, false) && batches_.OnAnswer(answer))
          return SendObject(std::move(done), former_owner);
        if (!other_owner_.empty())
          return TakeOverFrom(std::exchange(other_owner_, {}), std::move(done));
        if (answer.status == 404 && cluster_.label_node) {
          // The node gets its labels without Node Feature Discovery.
          published_.reset();
          return done({.status = 304});
        }
        if (answer.ok()) published_ = sent_;
        if (answer.ok() && answer.status != 304) {
          log::Info("labels published", {{"labels", sent_.size()}, {"owner_error", owner_error_}});
        }
        if (answer.status == 404) {
          answer.error =
              "the cluster does not know the type nodefeatures.nfd.k8s-sigs.io; install Node "
              "Feature Discovery";
          if (!cluster_.agent_dir.empty())
            answer.error += ", or set agent.labelNode=true in ndp's chart";
        }
        done(std::move(answer));
      });
}

}  // namespace ndp::agent
