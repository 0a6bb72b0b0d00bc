#include "draplugin/dra_plugin.h"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <iterator>
#include <tuple>
#include <utility>

#include "dra/claims.h"
#include "dra/gate_step.h"
#include "instances/kubelet_roots.h"
#include "ledger/device_conditions.h"

namespace ndp::draplugin {
namespace {

constexpr Duration kHiddenPoll = std::chrono::seconds(1);

}  // namespace

DraPlugin::DraPlugin(const Deps& deps)
    : context_(static_cast<const os::PartContext&>(deps)),
      settings_(deps.settings),
      instances_(deps.instances),
      store_(deps.store),
      agent_(deps.agent) {}

void DraPlugin::Stop() {
  hidden_timer_.Cancel();
  was_registered_ = false;
  if (server_ != nullptr) server_->Close();
}

void DraPlugin::ListHolders() {
  claimed_.clear();
  holder_names_.clear();
  for (const dra::Claim& claim : store_.state().claims) {
    holder_names_[claim.uid] = claim.Text();
    std::vector<std::string> pods;
    for (const report::DraPod& pod : claim.pods) {
      pods.push_back(pod.uid);
      holder_names_[pod.uid] = claim.claim_namespace + "/" + pod.name;
    }
    for (std::size_t i = 0; i < claim.devices.size(); ++i) {
      const dra::ClaimDevice& device = claim.devices[i];
      // After a reboot, another MIG device may have the name.
      std::string uuid = dra::UuidOf(device_names_, device.name);
      if (uuid.empty()) uuid = device.uuid.empty() ? device.name : device.uuid;
      claimed_.push_back({claim.uid, std::move(uuid), pods, dra::KindOf(claim, device),
                          device.memory_mib, device.name});
      if (dra::StateOf(claim, store_.boot_id()) != dra::ClaimState::kOfEarlierBoot)
        claimed_.back().prepared_at = claim.prepared_at;
      claimed_.back().pipe = given_.PipeOf(claim, i, store_.boot_id());
      claimed_.back().lost_pipe = given_.HasLostPipe(claim, i);
    }
  }
}

void DraPlugin::Follow(Duties duties, std::shared_ptr<const inventory::MachineState> machine) {
  const bool was_beside_driver = duties_.beside_driver;
  duties_ = std::move(duties);
  machine_ = std::move(machine);
  if (was_beside_driver || duties_.beside_driver) other_driver_until_ = context_.clock.Now();
  if (!duties_.listens) return Stop();
  if (server_ == nullptr) {
    server_ =
        std::make_unique<Server>(context_, [this](Call call) { preparer_->Take(std::move(call)); });
    preparer_ = std::make_unique<Preparer>(
        Preparer::Deps{context_, settings_, store_, agent_, specs_, checker_});
    cdi_watch_ = context_.directories.Watch(
        settings_.cdi.spec_dir, [this](os::DirectoryChange change, std::string_view name) {
          const bool may_be_lost =
              change == os::DirectoryChange::kVanished || rank_ == ClaimSpecs::Rank::kNewest;
          if (name.empty() || (may_be_lost && !name.starts_with('.'))) context_.changed();
        });
  }
  Listen(instances_);
  if (machine_ == nullptr) SendHealth(nullptr);
}

// The kubelet sends all calls to the instance that has registered last. So a new one stays hidden
// while it could not prepare a claim, and an older one is there.
void DraPlugin::Listen(const instances::Instances& instances) {
  const bool has_gpus =
      machine_ != nullptr && (!machine_->gpus.empty() || store_.state().gpus.empty());
  const bool can_prepare = has_gpus && agent_.cluster() && agent_.cluster()->usable;
  const bool is_shown = server_->listens() && !server_->is_hidden();
  const bool hidden = !can_prepare && !is_shown &&
                      instances.OtherDraPlugins(server_->registration().endpoint).ndp_shown;
  server_->Listen(instances::RegistryOf(settings_.plugin.socket_dir), hidden);
  // Before the first scan, no update would notice that the other one has ended.
  if (hidden) {
    hidden_timer_ = context_.loop.After(
        kHiddenPoll, [this] { Listen(instances::Instances(settings_.plugin.socket_dir)); });
  } else {
    hidden_timer_.Cancel();
  }
}

std::optional<Condition> DraPlugin::ListenTrouble() const {
  if (!duties_.listens || server_->listens() || store_.state().claims.empty()) return std::nullopt;
  return Condition{
      .reason = Reason::kDraUnavailable,
      .message =
          "pods with claims cannot terminate, because the kubelet cannot reach the plugin: " +
          server_->registration().last_error,
      .next_step =
          "keep the kubelet's plugins_registry mounted until these pods have terminated; the chart "
          "does so with dra.enabled"};
}

void DraPlugin::Check(const resources::Inputs& in, const cdi::DriverAccess& access) {
  std::vector<Condition> conditions = duties_.conditions;
  const auto add = [&conditions](std::vector<Condition> more) {
    std::ranges::move(more, std::back_inserter(conditions));
  };
  const bool open = store_.state().open;
  shares_ =
      open ? dra::PlanShares(in, agent_.cluster() && agent_.cluster()->drops_shares, conditions)
           : dra::Shares();
  const bool has_claims = open || !store_.state().claims.empty();
  if (has_claims) NameDevices(*in.machine);
  // The gate may have read claims of another instance.
  ListHolders();
  if (store_.exists()) {
    add(checker_.Update(in, claimed_, duties_.beside_driver));
    given_.Read(settings_, store_.state(), store_.boot_id());
    given_.SaveLostPipes(store_);
    ListHolders();
  }
  if (has_claims) {
    std::vector<Condition> without_entry = specs_.Discover(in, access, shares_, claimed_);
    add(dra::FindHeldDevices(in, claimed_, open, shares_, specs_.exclusive()));
    if (open) {
      add(std::move(without_entry));
      add(ledger::FindMixedSharing(in, claimed_, conditions));
    }
  }
  rank_ = FindRank();
  add(specs_.Sync(device_names_, rank_));
  add(share_watch_.Update(store_.state().claims, checker_.Containers(), shares_, *in.machine));
  if (const auto trouble = store_.trouble()) add({*trouble});
  if (const auto trouble = slices_.trouble()) add({*trouble});
  if (const auto trouble = ListenTrouble()) add({*trouble});
  if (conditions.empty() && in.conditions.Of(ConditionSource::kDra).empty()) return;
  in.conditions.Report(ConditionSource::kDra, std::move(conditions));
}

ClaimSpecs::Rank DraPlugin::FindRank() const {
  using enum ClaimSpecs::Rank;
  if (server_ == nullptr || !server_->listens()) return kNotServing;
  const auto others = instances_.OtherDraPlugins(server_->registration().endpoint);
  if (others.ndp_newer) return kOlder;
  if (server_->is_hidden()) return kNotServing;
  return others.ndp ? kNewest : kAlone;
}

void DraPlugin::NameDevices(const inventory::MachineState& machine) {
  const dra::DeviceNames before = device_names_;
  const auto renew = [&](dra::State& state) {
    // NVIDIA's driver names GPUs by their present minor numbers, and its claims have only names.
    bool follows = duties_.beside_driver, has_own = false;
    for (const dra::Claim& claim : state.claims) {
      const dra::ClaimState is = dra::StateOf(claim, store_.boot_id());
      if (is == dra::ClaimState::kAdopted) follows = true;
      if (is == dra::ClaimState::kOurs || is == dra::ClaimState::kDoubted) has_own = true;
    }
    if (follows && !has_own && !machine.gpus.empty()) state.gpus.clear();
    state.gpus = dra::NumberGpus(machine, std::move(state.gpus));
    device_names_ = dra::NameDevices(machine, state.gpus, state.mig_names);
    // Only after a change of our own: two instances may not have seen the same layout yet.
    if (device_names_ == before || machine.gpus.empty()) return Status();
    state.mig_names.clear();
    for (const auto& [uuid, name] : device_names_) {
      if (name.contains("-mig-")) state.mig_names[uuid] = name;
    }
    return Status();
  };
  // If they cannot be stored, the numbers are still right until the next boot.
  dra::State state = store_.state();
  std::ignore = renew(state);
  if (state != store_.state() && store_.known()) std::ignore = store_.Change(renew);
}

void DraPlugin::Offer(const resources::Inputs& in, const ledger::Ledger& ledger) {
  if (preparer_ != nullptr) {
    preparer_->Update({ledger, in.resources, in.conditions, device_names_, duties_.takes_claims});
  }
  if (server_ != nullptr && server_->registration().registered == true) was_registered_ = true;
  if (duties_.chosen && (store_.exists() || agent_.cluster())) {
    slices_.Update(in, ledger, {duties_.publishes, device_names_, shares_, specs_.enforced()},
                   store_.state().claims, was_registered_);
  }
  SendHealth(&in);
}

// `in`: null before the first scan.
void DraPlugin::SendHealth(const resources::Inputs* in) {
  if (server_ == nullptr) return;
  std::map<std::string, std::string> pools;  // by the name of a device
  for (const dra::Claim& claim : store_.state().claims) {
    for (const dra::ClaimDevice& device : claim.devices) {
      if (!claim.pool.empty() && !slices_.Has(device.name)) pools[device.name] = claim.pool;
    }
  }
  const std::string node = agent_.cluster() ? agent_.cluster()->node_name : "";
  // If nothing is offered, the slices do not tell whether the node has changed.
  HealthBasis basis{slices_.version(), node, pools};
  if (in != nullptr && offers() && basis == health_basis_) return;
  health_basis_ = std::move(basis);
  if (agent_.cluster()) {
    for (const Slices::Offered& device : slices_.offered()) pools[device.name] = node;
  }
  std::vector<dra::DeviceHealth> health;
  for (const auto& [name, pool] : pools) {
    health.push_back(in == nullptr
                         ? dra::DeviceHealth{pool, name}
                         : dra::HealthOf(pool, name, dra::UuidOf(device_names_, name), *in));
  }
  server_->SetHealth(std::move(health));
}

MonoTime DraPlugin::WithheldFrom(const std::set<std::string>& uuids, MonoTime blocked) const {
  // The other driver's slices have no taints, and ours replace them only after it has ended.
  if (!other_driver_until_ || !uses_dra()) return slices_.WithheldFrom(uuids, blocked);
  return std::max<MonoTime>(*other_driver_until_ + dra::kPodsInFlight,
                            slices_.WithheldFrom(uuids, std::max(blocked, *other_driver_until_)));
}

std::optional<report::MemoryShares> DraPlugin::MemorySharesOf(const std::string& uuid) const {
  if (!uses_dra() || !shares_.by_memory.contains(uuid)) return std::nullopt;
  return specs_.enforced().contains(uuid) ? report::MemoryShares::kEnforced
                                          : report::MemoryShares::kCounted;
}

Status DraPlugin::Ready() const {
  if (!duties_.chosen) return Error(Code::kUnavailable, "waiting for the agent");
  // A rollout then keeps the old pod, through which those claims can end.
  if (const auto trouble = ListenTrouble()) return Error(Code::kUnavailable, trouble->message);
  if (!uses_dra()) return {};
  if (!duties_.listens) return duties_.takes_claims;
  if (!slices_.error().empty()) return Error(Code::kUnavailable, slices_.error());
  const report::RegistrationReport& registration = server_->registration();
  if (registration.registered == true) return {};
  if (server_->is_hidden()) return Error(Code::kUnavailable, "waiting for the driver");
  return Error(
      Code::kUnavailable,
      fmt::format("{} is not registered: {}", report::kDraDriver,
                  registration.last_error.empty() ? "no kubelet yet" : registration.last_error));
}

void DraPlugin::Ping(const std::function<void()>& done) {
  if (server_ == nullptr) return done();
  server_->Ping(done);
}

// Without a newer instance, calls would still come when our agent has ended, and the agent could
// not report that the plugin is down.
void DraPlugin::HandOverCalls(const std::function<void()>& done) {
  if (server_ == nullptr) return done();
  const instances::Instances present(settings_.plugin.socket_dir);
  if (!present.OtherDraPlugins(socket()).ndp_newer) return done();
  server_->AwaitAnswers(done);
}

std::vector<report::ResourceReport> DraPlugin::Report(bool with_ids) const {
  std::vector<report::ResourceReport> all = slices_.Report(with_ids);
  for (report::ResourceReport& resource : all) resource.registration = server_->registration();
  return all;
}

}  // namespace ndp::draplugin
