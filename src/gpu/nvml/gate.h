// One gate to each GPU. A call to firmware that has stopped holds the driver's locks until it times
// out, and meanwhile no program can use any GPU of the node. So after such a call, the GPU is asked
// nothing until its gate is opened again.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/mutex.h"
#include "nvml/driver.h"

namespace ndp::nvml {

// Whether a good GPU always answers a call. Some cannot tell their power, for example.
enum class Need { kRequired, kOptional };

struct EndedCall {
  std::string_view function;  // the text must last
  int status = kSuccess;
  Duration took{};
  Need need = Need::kRequired;
};

enum class Timeout {
  kNo,
  kPerhaps,  // a good GPU can have one such call, but not two in a query
  kYes,
};

// Tells a timeout from a call that always fails and has only had to wait. Pure.
class CallHistory {
 public:
  Timeout Add(const EndedCall& call);

 private:
  struct Last {
    bool worked = false;
    Duration took{};
  };
  // Whether good calls take about as long as this one.
  bool IsUsual(const EndedCall& call) const;

  std::map<std::string_view, Last> last_;  // by function, without slow failures
};

// By PCI bus id. All sessions of a loader share them. Thread-safe.
class Gates {
 public:
  // The failure that each call for the GPU gets instead of an answer. Nullopt if its gate is open.
  std::optional<Failure> Refusal(const std::string& gpu) const;
  // `call` has timed out. A gate that is closed keeps its first cause.
  void Close(const std::string& gpu, std::string_view call);
  // Returns whether it was closed.
  bool Open(const std::string& gpu);
  void OpenAll();
  bool any_closed() const;

  Timeout Judge(const std::string& gpu, const EndedCall& call);
  // When a call for the GPU last returned, by the system's clock.
  MonoTime LastReturn(const std::string& gpu) const;

 private:
  mutable Mutex mutex_;
  std::map<std::string, std::string> closed_ NDP_GUARDED_BY(mutex_);  // with the call
  std::map<std::string, CallHistory> histories_ NDP_GUARDED_BY(mutex_);
  std::map<std::string, MonoTime> returns_ NDP_GUARDED_BY(mutex_);
};

}  // namespace ndp::nvml
