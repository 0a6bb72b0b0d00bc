// Runs blocking driver calls on worker threads. A call that hangs costs one thread and one GPU.
//
// A query runs on a worker thread. It returns a function with the result, which then runs on the
// loop. Queries with the same key (a GPU's PCI bus id, or "driver") run one after the other.
// Queries with other keys wait for a slow one no longer than `patience`. If a query takes longer
// than `watchdog`, its key is set aside: its result is dropped, and no query with this key runs
// until it returns. So there is at most one stuck thread for each key.
//
//   worker.Run(pci, [driver, pci]() -> QueryWorker::Done {
//     auto sample = driver->Sample(pci);
//     return [sample = std::move(sample)] { … on the loop … };
//   });
//
// Loop thread only. The destructor does not wait for the threads, and drops their results.
#pragma once

#include <functional>
#include <memory>
#include <set>
#include <string>

#include "base/clock.h"
#include "os/event_loop.h"

namespace ndp::nvml {

// The part that DriverSession uses. In its test, the test decides when a call returns.
class Queries {
 public:
  using Done = os::EventLoop::Task;
  using Query = std::move_only_function<Done()>;

  virtual ~Queries() = default;
  // Returns false if the key is set aside; then the query does not run. Queries that still wait
  // when their key is set aside are dropped.
  virtual bool Run(std::string key, Query query) = 0;
  virtual bool set_aside(const std::string& key) const = 0;
};

class QueryWorker final : public Queries {
 public:
  // A key was set aside, or its call has returned.
  using OnSetAside = std::function<void(const std::string& key, bool set_aside)>;

  struct Options {
    Duration watchdog = std::chrono::seconds(60);
    // After this time another thread serves the other keys.
    Duration patience = std::chrono::milliseconds(250);
    // When a query with this key last made progress. The watchdog counts from then.
    std::function<MonoTime(const std::string& key)> last_progress = nullptr;
  };

  // `clock` must be thread-safe; it and `loop` outlive the worker.
  QueryWorker(os::EventLoop& loop, const Clock& clock, Options options, OnSetAside on_set_aside);
  ~QueryWorker() override;
  QueryWorker(const QueryWorker&) = delete;
  QueryWorker& operator=(const QueryWorker&) = delete;

  bool Run(std::string key, Query query) override;
  bool set_aside(const std::string& key) const override { return set_aside_.contains(key); }
  bool any_set_aside() const { return !set_aside_.empty(); }
  // No query waits, runs or hangs.
  bool idle() const;

  // The time that the present queries have taken so far does not count.
  void RestartWatchdog();
  void set_watchdog(Duration watchdog) { options_.watchdog = watchdog; }

 private:
  struct Shared;
  static void Serve(const std::shared_ptr<Shared>& shared, std::uint64_t runner);
  static void Deliver(const std::shared_ptr<Shared>& shared);
  void StartRunner();
  void CheckTimes();
  void Return(const std::string& key);

  os::EventLoop& loop_;
  const Clock& clock_;
  Options options_;
  OnSetAside on_set_aside_;
  std::set<std::string> set_aside_;
  os::EventLoop::Handle timer_;  // set while a query runs
  std::shared_ptr<Shared> shared_;
};

}  // namespace ndp::nvml
