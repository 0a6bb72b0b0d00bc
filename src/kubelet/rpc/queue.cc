#include "rpc/queue.h"

#include <grpcpp/alarm.h>
#include <grpcpp/completion_queue.h>

#include <memory>
#include <utility>

namespace ndp::rpc {

class Queue::Wake final : public Tag {
 public:
  explicit Wake(Queue& queue) : queue_(queue) {}
  // The alarm can fire before Set has returned, and Set still writes to it. So both threads own it.
  static void Start(Queue& queue) {
    const auto wake = std::make_shared<Wake>(queue);
    wake->self_ = wake;
    // Not "now": gRPC rounds that up to the next millisecond (measured: 890 µs instead of 50).
    wake->alarm_.Set(queue.get(), gpr_time_0(GPR_CLOCK_MONOTONIC), wake.get());
  }
  void Proceed(bool /*ok*/) override {
    const std::shared_ptr<Wake> self = std::move(self_);
    queue_.Drain();
  }

 private:
  Queue& queue_;
  grpc::Alarm alarm_;
  std::shared_ptr<Wake> self_;  // until it has fired
};

Queue::Queue(std::unique_ptr<grpc::ServerCompletionQueue> queue)
    : queue_(std::move(queue)), thread_([this] { Serve(); }) {}

Queue::~Queue() {
  queue_->Shutdown();
  thread_.join();
}

void Queue::Serve() {
  void* tag = nullptr;
  bool ok = false;
  while (queue_->Next(&tag, &ok)) static_cast<Tag*>(tag)->Proceed(ok);
}

void Queue::Post(Task task) {
  {
    MutexLock lock(mutex_);
    inbox_.push_back(std::move(task));
    if (inbox_.size() > 1) return;  // the first task has set an alarm
  }
  Wake::Start(*this);
}

void Queue::Drain() {
  std::vector<Task> tasks;
  {
    MutexLock lock(mutex_);
    tasks.swap(inbox_);
  }
  for (Task& task : tasks) task();
}

}  // namespace ndp::rpc
