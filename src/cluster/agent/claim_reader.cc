#include "agent/claim_reader.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "base/text.h"
#include "doc/json.h"
#include "kube/api_task.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "report/dra_rules.h"

namespace ndp::agent {
namespace {

// Of one answer. 256 pods and 32 devices need less.
constexpr std::size_t kLongestAnswer = std::size_t{256} << 10;
// An API server that has just started, or has not seen the pod yet, refuses for a moment.
constexpr int kRefusalsToBelieve = 6;
// As many as one claim may have pods.
constexpr std::size_t kMostWarnings = 256;

std::string ClaimPath(std::string_view claim_namespace, std::string_view name) {
  return fmt::format("/apis/resource.k8s.io/v1/namespaces/{}/resourceclaims/{}", claim_namespace,
                     name);
}

std::size_t SizeOf(const report::DraAnswer& answer) {
  return report::DraFileText(report::DraAnswers{{answer}}).size();
}

// `absent`: only if the API server has said so. The plugin may then free the claim's devices.
report::DraAnswer Refusal(const report::DraQuestion& question, std::string error,
                          std::string absent = "") {
  return {.request = question.request,
          .uid = question.uid,
          .error = std::move(error),
          .absent = std::move(absent)};
}

report::DraAnswer AnswerOf(const report::DraQuestion& question, const doc::Value& claim) {
  if (claim.At("metadata").TextAt("uid") != question.uid) {
    return Refusal(question, "the claim was deleted, and another one has its name",
                   report::kClaimReplaced);
  }
  const doc::Value& status = claim.At("status");
  if (!status.At("allocation").is_map()) {
    return Refusal(question, "the claim is not allocated", report::kClaimGone);
  }
  const doc::Value& devices = status.At("allocation").At("devices");

  report::DraAnswer answer{.request = question.request,
                           .uid = question.uid,
                           .results = report::ReadResults(devices.At("results")),
                           .configs = report::ReadConfigs(devices.At("config"))};
  for (const doc::Value& user : status.At("reservedFor").items()) {
    if (user.TextAt("resource") == "pods" && user.TextAt("apiGroup").empty())
      answer.pods.push_back({.name = user.TextAt("name"), .uid = user.TextAt("uid")});
  }
  if (SizeOf(answer) <= kLongestAnswer) return answer;
  return Refusal(question, fmt::format("the claim's allocation and configuration are larger than "
                                       "{} KiB",
                                       kLongestAnswer >> 10));
}

}  // namespace

ClaimReader::ClaimReader(const NodeProgram& program, os::DirectoryWatcher& directories,
                         std::function<void()> on_warning)
    : loop_(program.loop),
      clock_(program.clock),
      on_warning_(std::move(on_warning)),
      // The kubelet limits the rate. It waits 45 s, so a lost request must be noticed earlier.
      // Pods often start together, and a TLS handshake takes longer than to read a claim.
      api_(program.api, {.per_second = 0,
                         .answer = std::chrono::seconds(10),
                         .retries = 0,
                         .idle = std::chrono::seconds(30)}),
      node_user_("system:node:" + program.settings.cluster.node_name),
      asked_file_(std::filesystem::absolute(program.settings.cluster.agent_dir) /
                  report::DraAsked::kFile),
      answers_file_(loop_, asked_file_.parent_path() / report::DraAnswers::kFile,
                    "cannot pass on claims") {
  watch_ = directories.Watch(
      asked_file_.parent_path(), [this](os::DirectoryChange change, std::string_view name) {
        if (!name.empty() && name != report::DraAsked::kFile) return;
        const bool replaced =
            change == os::DirectoryChange::kVanished && os::Identify(asked_file_).ok();
        if (change != os::DirectoryChange::kCreated && !replaced) ReadQuestions();
      });
  ReadQuestions();
}

void ClaimReader::CheckRights(const std::string& server_version, kube::ApiClient::Done done) {
  as_node_ = report::IsKubernetesAtLeast(server_version, 36);
  Get(ClaimPath("default", "ndp-trial"),
      [this, done = std::move(done)](kube::ApiResponse answer) mutable {
        if (answer.status == 404 || (answer.status == 403 && !LacksRight(answer))) answer = {};
        done(std::move(answer));
      });
}

bool ClaimReader::HasOpenQuestions() const {
  return std::ranges::any_of(questions_, [](const auto& each) { return !each.second.answer; });
}

void ClaimReader::ReadQuestions() {
  const auto text = os::HostFs().Read(asked_file_.string(), report::kMaxDraFileSize);
  const auto asked = text.ok() ? report::ParseDraFile<report::DraAsked>(*text) : text.error();
  if (!asked.ok() && asked.error().code() != Code::kNotFound) {
    return log::Warning("cannot read what the plugin has written",
                        {{"file", asked_file_.string()}, {"error", asked.error().message()}});
  }
  const std::vector<report::DraQuestion> now = asked.value_or({}).claims;
  const auto closed = std::erase_if(questions_, [&now](const auto& each) {
    return std::ranges::count(now, each.second.asked) == 0;
  });
  bool answers_changed = closed > 0;
  for (const report::DraQuestion& question : now) {
    const auto [entry, is_new] = questions_.try_emplace(question.request, Question{question});
    if (!is_new) continue;
    if (IsDns1123Subdomain(question.claim_namespace) && IsDns1123Subdomain(question.name)) {
      Ask(question);
    } else {
      entry->second.answer = Refusal(question, "this is not a valid name of a claim");
      answers_changed = true;
    }
  }
  if (text.ok() && answers_changed) WriteAnswers();
}

void ClaimReader::Ask(const report::DraQuestion& question) {
  Get(ClaimPath(question.claim_namespace, question.name),
      [this, question](const kube::ApiResponse& claim) {
        const auto found = questions_.find(question.request);
        if (found != questions_.end() && found->second.asked == question)
          OnClaim(found->second, claim);
      });
}

void ClaimReader::OnClaim(Question& question, const kube::ApiResponse& claim) {
  const report::DraQuestion& asked = question.asked;
  if (claim.ok()) {
    question.answer = AnswerOf(asked, claim.body);
    WarnOfInterval(asked, *question.answer);
    return WriteAnswers();
  }
  if (question.failures == 0) {
    log::Warning("cannot read a claim",
                 {{"claim", asked.claim_namespace + "/" + asked.name}, {"error", claim.error}});
  }
  const bool is_unreadable = claim.status == 200 && !claim.cut_off;
  if (claim.status == 403 ? ++question.refusals == kRefusalsToBelieve
                          : kube::IsRefused(claim) || is_unreadable) {
    // A server without this version of the API answers 404 too, but names no claim.
    const bool is_gone =
        claim.status == 404 && claim.body.At("details").TextAt("name") == asked.name;
    question.answer = Refusal(asked, claim.error, is_gone ? report::kClaimGone : "");
    return WriteAnswers();
  }
  const std::chrono::milliseconds pause(100 << std::min(question.failures++, 4));
  question.retry = loop_.After(pause, [this, asked] { Ask(asked); });
}

void ClaimReader::WarnOfInterval(const report::DraQuestion& question,
                                 const report::DraAnswer& answer) {
  const std::string interval = report::IgnoredInterval(answer.configs);
  if (interval.empty()) return;
  const std::string message = fmt::format(
      "the claim {} requests the time-slice interval {}, which has no effect: the GPU keeps its "
      "own",
      question.name, interval);
  for (const report::DraPod& pod : answer.pods) {
    // The plugin asks again and again about a claim that it holds.
    if (std::ranges::count(warnings_, pod.uid, &FaultEvent::uid) > 0) continue;
    if (warnings_.size() == kMostWarnings) warnings_.erase(warnings_.begin());
    warnings_.push_back({.uid = pod.uid,
                         .pod = question.claim_namespace + "/" + pod.name,
                         .reason = "TimeSliceIntervalIgnored",
                         .time = FormatWallTime(clock_.Wall()),
                         .parts = {{.gpus = {}, .message = message}}});
    on_warning_();
  }
}

void ClaimReader::WriteAnswers() {
  report::DraAnswers file;
  std::size_t size = 0;
  for (const auto& [request, question] : questions_) {
    if (!question.answer) continue;
    // What does not fit is written when the plugin has taken the others.
    size += SizeOf(*question.answer);
    if (size <= report::kMaxDraFileSize) file.answers.push_back(*question.answer);
  }
  answers_file_.Write(report::DraFileText(file));
}

void ClaimReader::Get(const std::string& path, kube::ApiClient::Done done) {
  static const doc::Value fields = *doc::ParseJson(
      R"({"metadata": {"uid": null}, "status": {"allocation": {"devices": null}, "reservedFor": null}})");
  const auto request = [this, path](bool as_node) {
    return kube::ApiRequest{.path = path, .fields = fields, .as_user = as_node ? node_user_ : ""};
  };
  api_.Send(request(as_node_), [this, request, other_way = !as_node_,
                                done = std::move(done)](kube::ApiResponse first) mutable {
    if (!LacksRight(first)) return done(std::move(first));
    api_.Send(request(other_way), [this, other_way, first = std::move(first),
                                   done = std::move(done)](kube::ApiResponse second) mutable {
      if (LacksRight(second)) return done(std::move(first));
      if (second.status != 0) as_node_ = other_way;
      done(std::move(second));
    });
  });
}

// If the server has let us act as the node, and refuses the node, it names that user.
bool ClaimReader::LacksRight(const kube::ApiResponse& answer) const {
  return answer.status == 403 &&
         !answer.body.TextAt("message").contains(fmt::format("User \"{}\"", node_user_));
}

}  // namespace ndp::agent
