// Collects what verdict.h decides by: the findings for some settings, for this instance, and in the
// report of another one. It changes no file. Loop thread only, except for the free functions.
#pragma once

#include <memory>
#include <optional>
#include <string>

#include "apis/apis.h"
#include "app/node_watch.h"
#include "app/verdict.h"
#include "base/clock.h"
#include "base/conditions.h"
#include "cdi/delivery.h"
#include "config/load.h"
#include "doc/value.h"
#include "health/machine.h"
#include "report/node_report.h"

namespace ndp::app {

// Where the user says that the driver is, for comparing. Directories that ndp has found itself do
// not count, because it finds none during an outage. `settings`: as config::ToJson gives them.
std::string DriverPlace(const doc::Value& settings);

Findings FindingsOf(const report::NodeReport& report);

// What a verdict could see. At a boot, these come one after the other.
struct Sight {
  bool driver = false, device_nodes = false, runtime = false;
  bool is_complete() const { return driver && device_nodes && runtime; }
  bool operator==(const Sight&) const = default;
};

class Inspector {
 public:
  struct Deps {
    const Clock& clock;
    const config::Loaded& in_use;
    const health::Machine& machine;
    NodeWatch& node;
    const apis::Apis& apis;
    const Conditions& conditions;
  };
  explicit Inspector(Deps deps) : deps_(deps) {}

  // Reads the node's facts if they may have changed, and says whether it has. Only after a scan.
  bool Refresh();
  // The rescan interval starts when the update that read the facts ends. Otherwise an update that
  // takes longer than the interval would make every following update read them again.
  void OnUpdateDone();
  void ForgetFacts() { facts_.reset(); }
  // For the settings in use, as of the last Refresh.
  const std::shared_ptr<const cdi::NodeFacts>& facts() const { return facts_; }
  Sight sight() const;

  // On a machine that has never had a driver, all settings work unless they look away from one.
  Verdict Compare(const config::Loaded& next, const config::Loaded& present,
                  const std::optional<Lack>& last);
  // `awaits_driver`: see LateDriver. `expects_gpus`: another instance has seen some.
  Findings OfThisInstance(const cdi::Delivery& delivery, bool awaits_driver,
                          bool expects_gpus) const;

 private:
  Findings Examine(const config::Settings& settings, const cdi::NodeFacts& facts) const;
  void NoticeDriver(const cdi::NodeFacts& facts);
  bool DriverIsAway() const;

  const Deps deps_;
  const MonoTime started_ = deps_.clock.Now();
  std::shared_ptr<const cdi::NodeFacts> facts_;
  struct Basis {  // for which they were read
    std::shared_ptr<const inventory::MachineState> machine;
    bool has_driver_error = false;
    bool operator==(const Basis&) const = default;
  };
  Basis basis_;
  MonoTime read_at_;
  bool read_in_this_update_ = false;
  std::optional<MonoTime> awaits_scan_until_;  // while a file with the first MIG layout waits

  // A driver goes in parts, and its calls may fail only much later. Some pods never see a part.
  struct DriverParts {
    bool module = false, control_node = false;
    std::string files;  // their directory
  };
  DriverParts parts_seen_;
  bool misses_driver_part_ = false;
};

}  // namespace ndp::app
