#include "agent/label_batches.h"

#include <chrono>
#include <utility>
#include <vector>

#include "base/log.h"
#include "kube/api_task.h"

namespace ndp::agent {

LabelBatches::LabelBatches(os::EventLoop& loop, std::function<void()> retry)
    : loop_(loop), retry_(std::move(retry)) {}

doc::Value LabelBatches::WithoutRefused(doc::Value changes) const {
  std::erase_if(changes.entries(), [this](const doc::Value::Entry& change) {
    const auto refused = refused_.find(change.key);
    return refused != refused_.end() && refused->second == change.value;
  });
  return changes;
}

doc::Value LabelBatches::Next(doc::Value changes) {
  sent_all_ = !limit_ || changes.entries().size() <= *limit_;
  while (limit_ && changes.entries().size() > *limit_) changes.entries().pop_back();
  return sent_ = std::move(changes);
}

bool LabelBatches::OnAnswer(const kube::ApiResponse& answer) {
  const std::size_t count = sent_.entries().size();
  if (answer.ok() && answer.status != 304) {
    may_write_ = !sent_all_;
    if (sent_all_ || is_probing()) limit_.reset();
    return !sent_all_;
  }
  if (!kube::IsRefused(answer)) return false;
  if (count == 0 || answer.status == 404) {
    limit_.reset();
    may_write_ = false;
    return false;
  }
  if (!may_write_ || count > 1) {
    limit_ = may_write_ ? count / 2 : 0;
    return true;
  }
  const doc::Value::Entry& change = sent_.entries().front();
  log::Warning("a label is refused; going on without it",
               {{"label", change.key}, {"error", answer.error}});
  refused_[change.key] = change.value;
  limit_.reset();
  may_write_ = !sent_all_;
  // The policy may change, and no event tells that.
  if (!timer_) {
    timer_ = loop_.After(std::chrono::minutes(10), [this] {
      timer_.Cancel();
      refused_.clear();
      retry_();
    });
  }
  return true;
}

}  // namespace ndp::agent
