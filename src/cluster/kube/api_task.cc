#include "kube/api_task.h"

#include <utility>

#include "base/log.h"

namespace ndp::kube {

bool IsRefused(const ApiResponse& answer) {
  const int status = answer.status;
  return status >= 400 && status < 500 && status != 401 && status != 408 && status != 409 &&
         status != 429;
}

void ReadAndChange(ApiClient& api, const std::string& path, Change change, ApiClient::Done done) {
  api.Send({.path = path}, [&api, change = std::move(change),
                            done = std::move(done)](ApiResponse now) mutable {
    if (!now.ok() && now.status != 404) return done(std::move(now));
    const bool exists = now.ok();
    if (exists && !now.body.At("metadata").is_map()) {
      return done({.error = "the API server does not answer with an object"});
    }
    auto request = change(exists ? now.body : doc::Value());
    if (!request) return done({.status = 304});
    api.Send(*std::move(request), [exists, done = std::move(done)](ApiResponse answer) mutable {
      // The object was deleted in the meantime. A 404 would mean that the cluster does not know its
      // type.
      if (exists && answer.status == 404) answer.status = 409;
      done(std::move(answer));
    });
  });
}

ApiTask::ApiTask(os::EventLoop& loop, std::string trouble, Work work)
    : loop_(loop), trouble_(std::move(trouble)), work_(std::move(work)) {}

void ApiTask::Start() {
  again_ = true;
  if (!running_ && !retry_) Run();
}

void ApiTask::RetryNow() {
  if (retry_) Run();
}

void ApiTask::Run() {
  retry_.Cancel();
  running_ = true;
  again_ = false;
  work_([this](const ApiResponse& answer) { OnDone(answer); });
}

void ApiTask::OnDone(const ApiResponse& answer) {
  running_ = false;
  if (answer.ok()) {
    logged_ = -1;
    conflicts_ = 0;
    soon_.Reset();
    rarely_.Reset();
    if (again_) Run();
    return;
  }
  // A conflict only means that another client was faster, but it may always be.
  constexpr int kSilentConflicts = 2;
  if (answer.status == 409) ++conflicts_;
  const bool is_silent = answer.status == 409 && conflicts_ <= kSilentConflicts;
  if (!is_silent && std::exchange(logged_, answer.status) != answer.status) {
    log::Warning(trouble_, {{"error", answer.error}});
  }
  retry_ = loop_.After((IsRefused(answer) ? rarely_ : soon_).Next(), [this] { Run(); });
}

}  // namespace ndp::kube
