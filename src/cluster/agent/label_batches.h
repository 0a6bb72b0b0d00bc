// Chooses the changes of labels for each request, so that a label that the API server refuses does
// not hold back the others. Loop thread only.
//
// A refusal does not say which label is to blame. So we first try a request without changes, and
// then halve the changes until one is left.
#pragma once

#include <cstddef>
#include <functional>
#include <map>
#include <optional>
#include <string>

#include "doc/value.h"
#include "kube/api_client.h"
#include "os/event_loop.h"

namespace ndp::agent {

class LabelBatches {
 public:
  // `retry`: it is time to try the refused changes again.
  LabelBatches(os::EventLoop& loop, std::function<void()> retry);

  // `changes`: the new values by name; null removes a label.
  doc::Value WithoutRefused(doc::Value changes) const;
  // The part of those to send now.
  doc::Value Next(doc::Value changes);
  // Whether the next request must be sent even if it changes nothing.
  bool is_probing() const { return limit_ == 0; }
  // Takes the answer to the request of the last Next. True: it is dealt with, and another request
  // must follow.
  bool OnAnswer(const kube::ApiResponse& answer);

 private:
  os::EventLoop& loop_;
  const std::function<void()> retry_;
  std::map<std::string, doc::Value> refused_;
  std::optional<std::size_t> limit_;
  bool may_write_ = false;  // a request without changes has worked
  doc::Value sent_;
  bool sent_all_ = true;
  os::EventLoop::Handle timer_;
};

}  // namespace ndp::agent
