// The front end for Dynamic Resource Allocation. It also decides which API the node uses, and keeps
// the claims as holders after the node has left DRA. Loop thread only.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "dra/devices.h"
#include "draplugin/agent_link.h"
#include "draplugin/api_gate.h"
#include "draplugin/claim_specs.h"
#include "draplugin/claim_store.h"
#include "draplugin/preparer.h"
#include "draplugin/server.h"
#include "draplugin/share_watch.h"
#include "frontend/front_end.h"
#include "instances/instances.h"
#include "os/part_context.h"

namespace ndp::draplugin {

class DraPlugin final : public frontend::FrontEnd {
 public:
  // `settings` and `instances` must always be those of the present update.
  DraPlugin(os::PartContext context, const config::Settings& settings,
            const instances::Instances& instances, const frontend::FrontEnd& device_plugin);

  // Listens at once if the node has used DRA: Unprepare must not wait for the driver.
  void Start() override;
  void Stop() override;
  frontend::Holders ReadHolders() override;
  // It has claims and their names, but no devices.
  frontend::Holders holders() const override;
  // Reports the source kDra. `in.pods` must have the holders of the device plugin.
  void Check(const resources::Inputs& in, const cdi::Names* names,
             const cdi::DriverAccess& access) override;
  // Gives the devices to the agent and their health to the kubelet, and answers Prepare.
  void Offer(const resources::Inputs& in, const ledger::Ledger& ledger, const cdi::Names& names,
             const cdi::DriverAccess& access, bool awaits_pods) override;
  bool offers() const override { return !offered_.empty(); }
  bool uses_dra() const override { return duties_.chosen == config::Api::kDra; }
  std::optional<report::MemoryShares> MemorySharesOf(const std::string& uuid) const override;
  report::ApiChange DescribeApi() const override { return gate_.Describe(); }
  // Prepare refuses a GPU in maintenance. This only gives claims in flight the time to come first.
  std::optional<MonoTime> WithheldFrom(const std::set<std::string>& uuids,
                                       MonoTime blocked) const override;
  Status Ready() const override;
  void Ping(const std::function<void()>& done) override;
  std::vector<report::ResourceReport> Report(bool with_ids) const override;
  Result<report::Preview> Preview(const std::string& resource, int count) const override;

  // Whether the device plugin may offer devices, as of the last Check.
  bool allows_device_plugin() const { return duties_.lists_devices; }

 private:
  struct Offered {
    std::string resource, uuid, index;
    std::string name;  // in the slice
    Reason blocked_by;
    bool claimed = false;
  };

  void Decide();
  void Listen(const instances::Instances& instances);
  void FollowOtherDriver();
  void NameDevices(const inventory::MachineState& machine);
  void ForgetClaimsOfEarlierBoots();
  void ListHolders();
  void OnAgentAnswered();
  void Publish(const resources::Inputs& in, const ledger::Ledger& ledger);
  void NoteTaints();
  void SendHealth(const resources::Inputs* in);
  std::optional<Condition> PublishTrouble() const;
  std::optional<Condition> ListenTrouble() const;

  const os::PartContext context_;
  const config::Settings& settings_;
  const instances::Instances& instances_;
  ClaimStore store_{context_, settings_};
  AgentLink agent_{context_, [this] { OnAgentAnswered(); }};
  ClaimSpecs specs_;
  ShareWatch share_watch_{context_, settings_};
  ApiGate gate_;
  Duties duties_;
  // Both are made when they are first needed.
  std::unique_ptr<Server> server_;
  std::unique_ptr<Preparer> preparer_;
  std::optional<Preparer::Node> node_;  // from Offer until the next Check or Stop
  std::unique_ptr<os::DirectoryWatch> cdi_watch_;
  os::EventLoop::Handle hidden_timer_;
  bool reads_claim_files_ = true;               // at the start, and beside another driver
  std::optional<MonoTime> other_driver_until_;  // when we last gave way to it

  std::shared_ptr<const inventory::MachineState> machine_;  // null before the first Check
  dra::DeviceNames device_names_;
  dra::Shares shares_;
  std::vector<ledger::ClaimedDevice> claimed_;
  ledger::PodNames holder_names_;
  const MonoTime started_ = context_.clock.Now();

  std::map<std::string, std::string> pcie_roots_;
  std::vector<Offered> offered_;  // in the order of the slices
  std::optional<MonoTime> links_awaited_until_;
  os::EventLoop::Handle links_timer_;
  std::string digest_;  // of the slices that the agent was given; empty if it was given none
  MonoTime digest_since_;
  std::string publish_error_;
  std::map<std::string, MonoTime> tainted_since_;  // at the API server, by UUID
};

}  // namespace ndp::draplugin
