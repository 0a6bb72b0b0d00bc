// Keeps the incidents of the node's GPUs in .ndp-faults, together with other instances. Loop thread
// only.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "health/incidents.h"
#include "os/part_context.h"
#include "store/stored_file.h"

namespace ndp::health {

class FaultHistory {
 public:
  // Reads the file. The loop calls `on_stored` when another instance has changed the incidents.
  FaultHistory(const os::PartContext& context, store::File file, std::function<void()> on_stored);
  FaultHistory(const FaultHistory&) = delete;
  FaultHistory& operator=(const FaultHistory&) = delete;

  const Incidents& incidents() const { return incidents_; }
  std::optional<Condition> trouble() const { return file_.trouble(); }

  // `conditions`: what is wrong with the GPUs now. `working`: GPUs in which a probe found no fault.
  void Observe(const std::vector<Condition>& conditions, const std::set<std::string>& working);
  // The GPU's incidents so far no longer block it.
  void Lift(const std::string& uuid) { Mark(uuid, &Incident::lifted); }
  // They no longer count at all.
  void Forget(const std::string& uuid) { Mark(uuid, &Incident::forgotten); }

  void MoveTo(store::File file);
  // Otherwise a change is written a moment later, so that a device list does not wait for it.
  void SaveNow();

 private:
  void Mark(const std::string& uuid, bool Incident::* flag);
  void Set(Incidents incidents);
  store::File::Change Merging() const;
  void Watch();
  void ReadAgain();

  const os::PartContext context_;
  const std::function<void()> on_stored_;
  store::StoredFile file_;
  Incidents incidents_;
  // Any other GPU may seem to work only because we have not seen its fault yet.
  std::set<std::string> seen_failing_;
  std::unique_ptr<os::DirectoryWatch> watch_;
  os::EventLoop::Handle save_soon_, read_soon_;
};

}  // namespace ndp::health
