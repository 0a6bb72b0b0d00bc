#include "app/other_instance.h"

#include <chrono>
#include <thread>

#include "app/findings.h"
#include "report/json.h"
#include "status/control_socket.h"

namespace ndp::app {
namespace {

using Answer = OtherPlugin::Answer;

constexpr Duration kAnswerLimit = std::chrono::seconds(2);
constexpr Duration kQuestionPause = std::chrono::milliseconds(900);

// Of an instance that does not stand by, if there is one. kNotFound: no other instance runs.
Result<report::NodeReport> AskOthers(const std::filesystem::path& directory,
                                     const std::filesystem::path& own) {
  const SystemClock clock;
  Result<report::NodeReport> best = Error(Code::kNotFound, "no other instance runs");
  NDP_TRY(const auto sockets, status::ControlSockets(directory));
  for (const std::filesystem::path& socket : sockets) {
    if (socket.filename() == own.filename()) continue;
    const auto reply = status::Ask(socket, {}, clock, kAnswerLimit);
    if (!reply.ok() && reply.error().code() == Code::kUnavailable) continue;  // it has ended
    auto report = report::FromJson(reply.value_or({}));
    // Before its first update, it has no findings.
    if (report.ok() && report->device_list) {
      if (report->device_list->standby.empty()) return report;
      best = std::move(report);
    } else if (!best.ok()) {
      best = Error(Code::kUnavailable, "it does not answer");
    }
  }
  return best;
}

}  // namespace

const OtherPlugin& OtherInstance::Look(const instances::Instances& instances) {
  other_.serves = instances.AnotherServes() || instances.OtherDraPlugins("").ndp_shown;
  other_.runs = other_.serves || instances.AnotherGpuPluginRuns();
  if (!other_.runs) Forget();
  return other_;
}

void OtherInstance::Forget() {
  other_ = {};
  question_.reset();
  next_question_ = {};
}

void OtherInstance::Ask(const std::filesystem::path& directory, const std::filesystem::path& own) {
  const MonoTime now = context_.clock.Now();
  if (question_ != nullptr || now < next_question_) return;
  next_question_ = now + kQuestionPause;
  question_ = std::make_shared<char>();
  std::thread([this, directory, own, loop = context_.loop.poster(),
               question = std::weak_ptr(question_)] {
    loop.Post([this, question, answer = AskOthers(directory, own)] {
      if (!question.expired()) OnAnswer(answer);
    });
  }).detach();
}

void OtherInstance::OnAnswer(const Result<report::NodeReport>& answer) {
  question_.reset();
  if (other_.answer == Answer::kAwaited) context_.changed();
  if (!answer.ok()) {
    if (other_.answer == Answer::kGiven) return;
    other_.answer = answer.error().code() == Code::kNotFound ? Answer::kNotNdp : Answer::kNone;
    return;
  }
  other_.answer = Answer::kGiven;
  other_.findings = FindingsOf(*answer);
  other_.has_gpus = !answer->gpus.empty();
  other_.stands_by = !answer->device_list->standby.empty();
  other_.has_reached_driver = answer->driver.last_answer > started_;
}

}  // namespace ndp::app
