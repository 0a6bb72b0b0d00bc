// A gRPC completion queue and its thread. Only this thread uses the calls, streams and connections
// of a server, so they need no lock.
#pragma once

#include <functional>
#include <memory>
#include <thread>
#include <vector>

#include "base/mutex.h"

namespace grpc {
class ServerCompletionQueue;
}

namespace ndp::rpc {

// An operation that has started. gRPC returns it to the queue when it is done.
class Tag {
 public:
  virtual ~Tag() = default;
  virtual void Proceed(bool ok) = 0;
};

class Queue {
 public:
  using Task = std::move_only_function<void()>;

  explicit Queue(std::unique_ptr<grpc::ServerCompletionQueue> queue);
  // Waits until every operation is done. The server must have been shut down, and no operation may
  // start any more.
  ~Queue();
  Queue(const Queue&) = delete;
  Queue& operator=(const Queue&) = delete;

  grpc::ServerCompletionQueue* get() const { return queue_.get(); }

  // Any thread, until the destructor. Tasks run in order.
  void Post(Task task);

 private:
  class Wake;
  void Serve();
  void Drain();

  const std::unique_ptr<grpc::ServerCompletionQueue> queue_;

  Mutex mutex_;
  std::vector<Task> inbox_ NDP_GUARDED_BY(mutex_);

  std::thread thread_;  // last: it uses everything above
};

}  // namespace ndp::rpc
