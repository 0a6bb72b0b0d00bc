// The devices that the node offers through DRA. It gives them to the agent, and knows what the
// scheduler has seen. Loop thread only.
//
// A node may have 1,024 devices, and each Prepare causes updates. So the devices are built again
// only if something that they depend on has changed. Claims count only on faulty GPUs, or if the
// configuration no longer has their device.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "config/settings.h"
#include "dra/devices.h"
#include "dra/state.h"
#include "draplugin/agent_link.h"
#include "ledger/ledger.h"
#include "os/file.h"
#include "os/part_context.h"
#include "report/node_report.h"
#include "resources/inputs.h"

namespace ndp::draplugin {

class Slices {
 public:
  Slices(os::PartContext context, const config::Settings& settings, AgentLink& agent)
      : context_(std::move(context)), settings_(settings), agent_(agent) {}

  struct Plan {
    bool wanted = false;
    dra::DeviceNames names;
    dra::Shares shares;
    std::set<std::string> enforced;  // as in dra::SliceOptions
    bool operator==(const Plan&) const = default;
  };
  // Unless `is_registered`, the agent gets no devices, and leaves the slices that the node has.
  void Update(const resources::Inputs& in, const ledger::Ledger& ledger, Plan plan,
              const std::vector<dra::Claim>& claims, bool is_registered);

  struct Offered {
    std::string resource, uuid, index;
    std::string name;  // in the slice
    Reason blocked_by;
    bool claimed = false;
  };
  // In the order of the slices, without the retained devices.
  const std::vector<Offered>& offered() const { return offered_; }
  bool Has(const std::string& name) const { return places_.contains(name); }
  // How often they were built.
  std::uint64_t version() const { return version_; }

  // When claims that were allocated before the taints of these devices have had their time.
  MonoTime WithheldFrom(const std::set<std::string>& uuids, MonoTime blocked) const;
  // Why the agent could not be given them; empty if it has them.
  const std::string& error() const { return error_; }
  std::optional<Condition> trouble() const;
  // Without the registration.
  std::vector<report::ResourceReport> Report(bool with_ids) const;
  Result<report::Preview> Preview(const std::string& resource, int count) const;

 private:
  // All that the devices depend on.
  struct Basis {
    Plan plan;
    std::shared_ptr<const inventory::MachineState> machine;
    resources::Resources resources;
    dra::RetainedDevices retained = {};
    std::vector<std::pair<ConditionSource, std::vector<Condition>>> conditions;
    std::map<std::string, std::string> pcie_roots;
    bool has_cluster = false, resource_names = false, harmless_taints = false;
    config::AllocationPolicy policy = {};
    std::vector<Condition> evicting = {};
    std::set<std::string> of_young_claims = {};  // names of devices
    bool operator==(const Basis&) const = default;
  };

  bool AwaitsLinks(const inventory::MachineState& machine);
  Basis BasisOf(const resources::Inputs& in, Plan plan) const;
  void Build(const resources::Inputs& in, const ledger::Ledger& ledger);
  void NoteClaims(const ledger::Ledger& ledger, const std::vector<dra::Claim>& claims);
  void Write();
  void NoteTaints();

  const os::PartContext context_;
  const config::Settings& settings_;
  AgentLink& agent_;
  Basis basis_;
  std::uint64_t version_ = 0;
  std::vector<Offered> offered_;
  std::map<std::string, std::size_t> places_;  // in offered_, by name
  std::map<Target, std::size_t> unshared_;     // the same, of devices without replicas
  std::string text_;                           // of the file for the agent
  std::optional<os::FileIdentity> written_;    // not set until it has that text
  std::optional<MonoTime> links_awaited_until_;
  os::EventLoop::Handle links_timer_, eviction_timer_;
  std::string digest_;  // of the slices that the agent was given; empty if it was given none
  MonoTime digest_since_;
  bool awaits_kubelet_ = false;
  std::string error_;
  std::map<std::string, MonoTime> tainted_since_;  // at the API server, by UUID
};

}  // namespace ndp::draplugin
