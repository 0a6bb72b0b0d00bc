// The status server, and what operators ask for by the control socket.
#include <algorithm>
#include <utility>

#include "app/app.h"
#include "base/one_line.h"
#include "report/json.h"

namespace ndp::app {
namespace {

using status::ControlRequest;
using Answer = status::ControlServer::Answer;

doc::Value GpusAnswer(const std::vector<std::string>& gpus = {}) {
  return doc::MapOf({{"gpus", std::vector<doc::Value>(gpus.begin(), gpus.end())}});
}

}  // namespace

Result<std::unique_ptr<status::HttpServer>> App::OpenWeb(const config::ListenAddress& at) {
  if (at.off()) return std::unique_ptr<status::HttpServer>();
  return status::HttpServer::Open(
      deps_.loop, at,
      {.live = [this](const std::function<void()>& done) { device_plugin_.Ping(done); },
       .ready = [this] { return Ready(); },
       .metrics = [this] { return MetricsText(); },
       .status = [this] { return StatusJson(Audience::kNetwork); },
       .page = [this] { return Report(Audience::kNetwork); }});
}

Status App::MoveWeb(const config::ListenAddress& to) {
  const config::ListenAddress& from = settings().web.listen_address;
  if (to == from && (web_ != nullptr || to.off())) return {};
  auto opened = OpenWeb(to);
  if (!opened && web_ != nullptr && to.unix_path.empty() && from.unix_path.empty() &&
      to.port == from.port) {
    web_.reset();  // our old socket may be in the way
    opened = OpenWeb(to);
    if (!opened) {
      auto back = OpenWeb(from);
      if (back.ok()) {
        web_ = *std::move(back);
      } else {
        web_error_ = back.error().message();  // Poll tries again
      }
    }
  }
  if (!opened) return opened.error();
  web_ = *std::move(opened);
  web_error_.clear();
  return {};
}

// Also if the directory has been removed and created again.
void App::OpenControlSocket() {
  control_error_.clear();
  if (control_ != nullptr && control_->Restore().ok()) return;
  control_.reset();
  auto opened = status::ControlServer::Open(
      deps_.loop, settings().plugin.socket_dir,
      [this](const ControlRequest& request, const Answer& answer) { OnRequest(request, answer); });
  if (opened.ok()) {
    control_ = *std::move(opened);
  } else {
    control_error_ = opened.error().message();
  }
}

void App::OnRequest(const ControlRequest& request, const Answer& answer) {
  using Command = ControlRequest::Command;
  const auto fence = [&](health::Fence with) {
    const auto gpu = machine_.SetFence(request.gpu, std::move(with));
    return gpu.ok() ? answer(GpusAnswer({*gpu})) : answer(gpu.error());
  };
  switch (request.command) {
    case Command::kStatus:
      return answer(StatusJson(Audience::kNode));
    case Command::kPrefer: {
      const auto preview =
          device_plugin_.Preview(pod_devices_.held(), request.resource, request.count);
      return preview.ok() ? answer(report::ToJson(*preview)) : answer(preview.error());
    }
    case Command::kDiff:
      return RequestDiff(request, answer);
    case Command::kClear: {
      const auto cleared = machine_.Clear(request.gpu);
      return cleared.ok() ? answer(GpusAnswer(*cleared)) : answer(cleared.error());
    }
    case Command::kFence: {
      health::Fence with{.reason = OneLine(request.reason)};
      if (request.for_time) with.until = deps_.clock.Wall() + *request.for_time;
      return fence(std::move(with));
    }
    case Command::kUnfence:
      return fence({.lifted = true});
    case Command::kReset:
    case Command::kResetPlan:
    case Command::kResetProgress:
    case Command::kResetCancel:
      if (const Status taken = OnResetRequest(request, answer); !taken.ok()) {
        answer(taken.error());
      }
      return;
    case Command::kRelease:
      return Release(request.for_time, answer);
    case Command::kResume:
      machine_.Resume();
      journal_.SaveRelease(std::nullopt);
      RequestUpdate();
      return answer(GpusAnswer());
  }
}

void App::Release(std::optional<Duration> for_time, const Answer& answer) {
  const auto save = [this, for_time] {
    const auto since = machine_.session().released_since();
    if (!since) return;
    Journal::Release release{.since = *since};
    const WallTime now = deps_.clock.Wall();
    if (for_time && *for_time < WallTime::max() - now) release.until = now + *for_time;
    journal_.SaveRelease(release);
    RequestUpdate();
  };
  machine_.Release(for_time, [this, save, answer](const Status& closed) {
    save();  // the operator's time begins now
    if (!closed.ok()) return answer(closed.error());
    answer(doc::MapOf({{"gpus", doc::Value::List()},
                       {"mps", settings().sharing.strategy == config::SharingStrategy::kMps}}));
  });
  save();  // closing takes seconds, and another instance may start meanwhile
}

}  // namespace ndp::app
