// `ndp health clear`: clears faults, waits briefly for the GPUs' probes, and answers with their
// outcome. Loop thread only.
#pragma once

#include <list>
#include <string>

#include "app/reporter.h"
#include "health/machine.h"
#include "os/event_loop.h"
#include "os/part_context.h"
#include "report/node_report.h"
#include "status/control_socket.h"

namespace ndp::app {

class ClearRequests {
 public:
  // The arguments outlive this object.
  ClearRequests(const os::PartContext& context, health::Machine& machine, Reporter& reporter)
      : context_(context), machine_(machine), reporter_(reporter) {}

  // `gpu` may be "all". A fault that persists is not an error.
  void Clear(const std::string& gpu, const status::ControlServer::Answer& answer);
  // Call it after each update of the conditions.
  void Update();

 private:
  struct Pending {
    report::NodeReport before;
    health::Machine::Cleared cleared;
    status::ControlServer::Answer answer;
    bool is_overdue = false;
    os::EventLoop::Handle timer;
  };

  bool IsChecked(const report::NodeReport& node, const std::string& gpu) const;
  // Empty if the GPU is simply Healthy again.
  std::string Outcome(const Pending& request, const report::NodeReport& node,
                      const std::string& gpu) const;
  void Answer(const Pending& request, const report::NodeReport& node) const;

  const os::PartContext& context_;
  health::Machine& machine_;
  Reporter& reporter_;
  std::list<Pending> pending_;
};

}  // namespace ndp::app
