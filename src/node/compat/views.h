// Deprecated views of a NodeReport: status keys, metrics and the output of `ndp health`. They show
// one verdict for each GPU and MIG device instead of conditions.
#pragma once

#include <set>
#include <string>

#include "base/metrics.h"
#include "doc/value.h"
#include "inventory/machine_state.h"
#include "report/node_report.h"

namespace ndp::compat {

// `json` is report::ToJson(node).
void AddStatusKeys(const report::NodeReport& node, const inventory::MachineState& machine,
                   doc::Value& json);

void UpdateGauges(const report::NodeReport& node, metrics::Registry& metrics);

// For ndp_health_changes_total. Call Update after each change of the node.
class HealthChanges {
 public:
  void Update(const report::NodeReport& node, metrics::Registry& metrics);

 private:
  std::set<std::string> unhealthy_;
};

doc::Value HealthJson(const report::NodeReport& node);
std::string HealthText(const report::NodeReport& node);

}  // namespace ndp::compat
