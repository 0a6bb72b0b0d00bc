#include "status/control_answers.h"

#include <concepts>

#include "doc/fields.h"
#include "report/json.h"

namespace ndp::status {
namespace {

// The keys that every reply has beside those of its answer.
struct ReplyHead {
  bool ok = false;
  std::string error;
  bool retry = false;
};

struct AnswerFormat {
  static void Fields(auto& io, doc::Is<ReplyHead> auto& head) {
    io("ok", head.ok);
    io("error", head.error, !head.ok);
    io("retry", head.retry, head.retry);
  }
  static void Fields(auto& io, doc::Is<GpusAnswer::ReplacedFence> auto& fence) {
    io("reason", fence.reason);
    io("until", fence.until);
  }
  static void Fields(auto& io, doc::Is<GpusAnswer> auto& answer) {
    io("gpus", answer.gpus);
    io("until", answer.until);
    io("shortened", answer.shortened);
    io("outcomes", answer.outcomes, !answer.outcomes.empty());
    io("unchanged", answer.unchanged, !answer.unchanged.empty());
  }
  static void Fields(auto& io, doc::Is<ReleaseAnswer> auto& answer) {
    io("mps", answer.mps);
    io("unchanged", answer.unchanged, !answer.unchanged.empty());
  }
  static doc::Names NamesOf(ResetAnswer::State) {
    return {"unknown", "none", "waiting", "running", "done", "failed"};
  }
  static void Fields(auto& io, doc::Is<ResetAnswer> auto& answer) {
    io("gpu", answer.gpu);
    io("index", answer.index);
    io("losesMig", answer.loses_mig);
    io("restoresMig", answer.restores_mig);
    io("steps", answer.steps);
    io("obstacles", answer.obstacles);
    io("warning", answer.warning, !answer.warning.empty());
    const bool is_progress = answer.state != ResetAnswer::State::kUnknown;
    io("state", answer.state, is_progress);
    io("message", answer.message, is_progress);
  }
  static void Fields(auto& io, doc::Is<ConfigDiff::MigChange> auto& change) {
    io("index", change.index);
    io("gpu", change.gpu);
    io("plan", change.plan);
    io("waitsFor", change.waits_for);
  }
  static void Fields(auto& io, doc::Is<ConfigDiff::Share> auto& share) {
    io("strategy", share.strategy);
    io("memoryMiB", share.memory_mib, share.memory_mib != 0);
    io("computePercent", share.compute_percent, share.compute_percent != 0);
  }
  static void Fields(auto& io, doc::Is<ConfigDiff::ResourceChange> auto& change) {
    io("name", change.name);
    io("was", change.was);
    io("devices", change.devices);
    io("replicas", change.replicas, change.replicas != 0);
    io("pods", change.pods);
    io("podsOfOtherSharing", change.pods_of_other_sharing, change.pods_of_other_sharing != 0);
    io("wasShare", change.was_share, !change.was_share.strategy.empty());
    io("share", change.share, !change.share.strategy.empty());
    io("nextStep", change.next_step, !change.next_step.empty());
  }
  static void Fields(auto& io, doc::Is<ConfigDiff> auto& diff) {
    io("settingsFromPod", diff.settings_from_pod, diff.settings_from_pod);
    io("mig", diff.mig);
    io("resources", diff.resources);
    io("blocks", diff.blocks, diff.blocks);
    io("settings", diff.settings);
    io("warnings", diff.warnings);
    io("unchecked", diff.unchecked, !diff.unchecked.empty());
  }
};

struct AnswerWriter {
  doc::Value operator()(const StatusAnswer& answer) const { return answer.document; }
  doc::Value operator()(const report::Preview& answer) const { return report::ToJson(answer); }
  doc::Value operator()(const auto& answer) const { return doc::Write(AnswerFormat(), answer); }
};

}  // namespace

doc::Value ReplyToJson(const Result<ControlAnswer>& reply) {
  doc::Writer<AnswerFormat> writer;
  ReplyHead head{.ok = reply.ok()};
  if (reply.ok()) {
    writer.map = std::visit(AnswerWriter(), *reply);
  } else {
    head.error = reply.error().message();
    head.retry = reply.error().code() == Code::kUnavailable;
  }
  AnswerFormat::Fields(writer, head);
  return writer.map;
}

Result<doc::Value> AnswerOfReply(doc::Value reply) {
  const auto head = doc::Read<ReplyHead>(AnswerFormat(), reply);
  if (!head.ok) return Error(head.retry ? Code::kUnavailable : Code::kInternal, head.error);
  std::erase_if(reply.entries(), [](const auto& entry) { return entry.key == "ok"; });
  return reply;
}

template <typename T>
T ReadAnswer(const doc::Value& answer) {
  if constexpr (std::same_as<T, report::Preview>) {
    return report::PreviewFromJson(answer);
  } else {
    return doc::Read<T>(AnswerFormat(), answer);
  }
}
template report::Preview ReadAnswer(const doc::Value&);
template GpusAnswer ReadAnswer(const doc::Value&);
template ReleaseAnswer ReadAnswer(const doc::Value&);
template ResetAnswer ReadAnswer(const doc::Value&);
template ConfigDiff ReadAnswer(const doc::Value&);

}  // namespace ndp::status
