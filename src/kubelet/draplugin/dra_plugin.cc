#include "draplugin/dra_plugin.h"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <filesystem>
#include <iterator>
#include <tuple>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "config/enum_names.h"
#include "dra/claims.h"
#include "dra/gate_step.h"
#include "os/host_fs.h"

namespace ndp::draplugin {
namespace {

// The first slices wait for the NVLinks, or else each start would write them twice.
constexpr Duration kLinksPatience = std::chrono::seconds(3);
constexpr Duration kPublishPatience = std::chrono::minutes(1);
// A kubelet that has started prepares the claims of its pods when it reaches the API server.
constexpr Duration kRebootPatience = std::chrono::minutes(10);
constexpr Duration kHiddenPoll = std::chrono::seconds(1);

// "pci0000:00"; empty if it is not known.
std::string PcieRootOf(const os::HostFs& host, const std::string& address) {
  std::error_code unknown;
  const std::string target =
      std::filesystem::read_symlink(host.Path("/sys/bus/pci/devices/" + address), unknown);
  constexpr std::string_view kDevices = "/devices/";
  const std::size_t at = target.find(fmt::format("{}pci", kDevices));
  if (at == std::string::npos) return "";
  const std::string rest = target.substr(at + kDevices.size());
  return rest.substr(0, rest.find('/'));
}

}  // namespace

DraPlugin::DraPlugin(const Deps& deps)
    : context_(static_cast<const os::PartContext&>(deps)),
      settings_(deps.settings),
      instances_(deps.instances),
      store_(deps.store),
      agent_(deps.agent) {}

void DraPlugin::Stop() {
  hidden_timer_.Cancel();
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
    for (const dra::ClaimDevice& device : claim.devices) {
      // After a reboot, another MIG device may have the name.
      std::string uuid = dra::UuidOf(device_names_, device.name);
      if (uuid.empty()) uuid = device.uuid.empty() ? device.name : device.uuid;
      claimed_.push_back(
          {claim.uid, std::move(uuid), pods, dra::KindOf(claim, device), device.memory_mib});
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
    preparer_ =
        std::make_unique<Preparer>(Preparer::Deps{context_, settings_, store_, agent_, specs_});
    cdi_watch_ = context_.directories.Watch(
        settings_.cdi.spec_dir, [this](os::DirectoryChange change, std::string_view name) {
          const bool lost = change == os::DirectoryChange::kVanished && !name.starts_with('.');
          if (lost || name.empty()) context_.changed();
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
  return Condition{.reason = Reason::kDraUnavailable,
                   .message =
                       "pods with claims cannot end, because the kubelet cannot reach the "
                       "plugin: " +
                       server_->registration().last_error,
                   .next_step =
                       "keep the kubelet's plugins_registry mounted until they have "
                       "ended; the chart does so with dra.enabled"};
}

void DraPlugin::Check(const resources::Inputs& in) {
  std::vector<Condition> conditions = duties_.conditions;
  const auto add = [&conditions](std::vector<Condition> more) {
    std::ranges::move(more, std::back_inserter(conditions));
  };
  const bool open = store_.state().open;
  shares_ =
      open ? dra::PlanShares(in, agent_.cluster() && agent_.cluster()->drops_shares, conditions)
           : dra::Shares();
  if (open || !store_.state().claims.empty()) {
    ForgetClaimsOfEarlierBoots();
    NameDevices(*in.machine);
    // The gate may have read claims of another instance.
    ListHolders();
    add(dra::FindHeldDevices(in, claimed_, open, shares_));
    std::vector<Condition> without_entry = specs_.Discover(in, shares_);
    if (open) add(std::move(without_entry));
  } else {
    ListHolders();
  }
  add(specs_.Sync(store_.state().claims, device_names_));
  add(share_watch_.Update(store_.state().claims, shares_, *in.machine));
  if (const auto trouble = store_.trouble()) add({*trouble});
  if (const auto trouble = PublishTrouble()) add({*trouble});
  if (const auto trouble = ListenTrouble()) add({*trouble});
  if (conditions.empty() && in.conditions.Of(ConditionSource::kDra).empty()) return;
  in.conditions.Report(ConditionSource::kDra, std::move(conditions));
}

void DraPlugin::NameDevices(const inventory::MachineState& machine) {
  const dra::DeviceNames before = device_names_;
  const auto renew = [&](dra::State& state) {
    // NVIDIA's driver names GPUs by their present minor numbers, and its claims have only names.
    bool follows = duties_.beside_driver, has_own = false;
    for (const dra::Claim& claim : state.claims) {
      if (claim.boot_id == store_.boot_id()) (claim.name.empty() ? follows : has_own) = true;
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

// No container runs with such a claim, and its Unprepare may have gone to another driver.
void DraPlugin::ForgetClaimsOfEarlierBoots() {
  if (context_.clock.Now() - started_ < kRebootPatience) return;
  const auto is_old = [this](const dra::Claim& claim) {
    return !claim.boot_id.empty() && !store_.boot_id().empty() && claim.boot_id != store_.boot_id();
  };
  if (std::ranges::none_of(store_.state().claims, is_old)) return;
  log::Info("forgetting claims that the kubelet has not prepared since the reboot");
  // The next update tries again.
  std::ignore = store_.Change([&](dra::State& state) {
    std::erase_if(state.claims, is_old);
    return Status();
  });
}

void DraPlugin::Offer(const resources::Inputs& in, const ledger::Ledger& ledger) {
  if (preparer_ != nullptr) {
    preparer_->Update(
        {ledger, in.conditions, device_names_, duties_.takes_claims, duties_.beside_driver});
  }
  if (duties_.chosen && (store_.exists() || agent_.cluster())) Publish(in, ledger);
  SendHealth(&in);
}

void DraPlugin::Publish(const resources::Inputs& in, const ledger::Ledger& ledger) {
  report::DraSlices slices{.wanted = duties_.publishes};
  const MonoTime now = context_.clock.Now();
  if (slices.wanted && in.machine->links == nullptr && !in.machine->gpus.empty()) {
    if (!links_awaited_until_) {
      links_awaited_until_ = now + kLinksPatience;
      links_timer_ =
          context_.loop.After(kLinksPatience + std::chrono::milliseconds(10), context_.changed);
    }
    if (now < *links_awaited_until_) return;
  }
  offered_.clear();
  if (const auto& cluster = agent_.cluster(); cluster && slices.wanted) {
    for (const inventory::Gpu& gpu : in.machine->gpus) {
      if (pcie_roots_.contains(gpu.pci_bus_id)) continue;
      const std::string root = PcieRootOf(os::HostFs(settings_.common.host_root), gpu.pci_bus_id);
      if (!root.empty()) pcie_roots_[gpu.pci_bus_id] = root;
    }
    slices.devices = dra::SliceDevices(
        in, device_names_,
        {.pcie_roots = pcie_roots_,
         .resource_names = dra::ServesPlainPods(*cluster),
         .harmless_taints = report::IsKubernetesAtLeast(cluster->server_version, 35),
         .shares = shares_,
         .enforces_memory = specs_.enforces_memory()});
  }
  std::set<std::string> held;
  for (const dra::Claim& claim : store_.state().claims) {
    for (const dra::ClaimDevice& device : claim.devices) held.insert(device.name);
  }
  for (const doc::Value& listed : slices.devices) {
    const std::string name = listed.TextAt("name");
    const std::string uuid = dra::UuidOf(device_names_, name);
    for (const resources::Resource& resource : in.resources.resources) {
      const auto device = std::ranges::find(resource.devices, uuid, &resources::Device::uuid);
      if (device == resource.devices.end()) continue;
      const auto row = ledger.devices.find(device->target(resource.name));
      if (row == ledger.devices.end()) continue;
      offered_.push_back({resource.name, uuid, device->index, name, row->second.blocked_by,
                          device->shared() ? held.contains(name) : row->second.claimed});
    }
  }
  const Status written = agent_.Publish(slices);
  const std::string error = written.ok() || !slices.wanted ? "" : written.error().message();
  if (std::exchange(publish_error_, error) != error) context_.changed();
  const std::string digest = slices.wanted ? report::DigestOf(slices) : "";
  if (std::exchange(digest_, digest) != digest) digest_since_ = now;
  NoteTaints();
}

void DraPlugin::NoteTaints() {
  // An agent that has published nothing, and has no problem, cannot be behind.
  const std::optional<report::DraCluster>& cluster = agent_.cluster();
  const bool published =
      cluster && (cluster->published == digest_ ||
                  (cluster->published.empty() && cluster->publish_problem.empty()));
  std::map<std::string, MonoTime> tainted;
  for (const Offered& device : offered_) {
    if (device.blocked_by.empty()) continue;
    if (const auto since = tainted_since_.find(device.uuid); since != tainted_since_.end()) {
      tainted.insert(*since);
    } else if (published) {
      tainted[device.uuid] = context_.clock.Now();
      context_.changed();  // maintenance may wait for it
    }
  }
  tainted_since_ = std::move(tainted);
}

std::optional<Condition> DraPlugin::PublishTrouble() const {
  const std::optional<report::DraCluster>& cluster = agent_.cluster();
  if (digest_.empty() || !cluster) return std::nullopt;
  std::string why = publish_error_.empty() ? OneLine(cluster->publish_problem) : publish_error_;
  if (why.empty() && cluster->published != digest_ &&
      context_.clock.Now() - digest_since_ >= kPublishPatience) {
    why = "the agent has not sent them";
  }
  if (why.empty()) return std::nullopt;
  return Condition{.reason = Reason::kSlicesNotPublished,
                   .message = "the scheduler does not have the present devices: " + why,
                   .next_step = "see the agent's log"};
}

// `in`: null before the first scan.
void DraPlugin::SendHealth(const resources::Inputs* in) {
  if (server_ == nullptr) return;
  std::map<std::string, std::string> pools;  // by the name of a device
  for (const dra::Claim& claim : store_.state().claims) {
    for (const dra::ClaimDevice& device : claim.devices) {
      if (!claim.pool.empty()) pools[device.name] = claim.pool;
    }
  }
  if (const auto& cluster = agent_.cluster()) {
    for (const Offered& device : offered_) {
      pools[device.name] = cluster->node_name;
    }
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
  MonoTime end;
  // The other driver's slices have no taints, and ours replace them only after it has ended.
  if (other_driver_until_ && uses_dra()) {
    blocked = std::max(blocked, *other_driver_until_);
    end = *other_driver_until_ + dra::kPodsInFlight;
  }
  for (const Offered& device : offered_) {
    if (!uuids.contains(device.uuid)) continue;
    // The wait has an end, so that a GPU can be reset while the API server is away.
    const MonoTime latest = blocked + kPublishPatience;
    const auto since = tainted_since_.find(device.uuid);
    const MonoTime tainted =
        since == tainted_since_.end() ? latest : std::clamp(since->second, blocked, latest);
    end = std::max<MonoTime>(end, tainted + dra::kPodsInFlight);
  }
  return end;
}

std::optional<report::MemoryShares> DraPlugin::MemorySharesOf(const std::string& uuid) const {
  if (!uses_dra() || !shares_.by_memory.contains(uuid)) return std::nullopt;
  return specs_.enforces_memory() ? report::MemoryShares::kEnforced
                                  : report::MemoryShares::kCounted;
}

Status DraPlugin::Ready() const {
  if (!duties_.chosen) return Error(Code::kUnavailable, "waiting for the agent");
  // A rollout then keeps the old pod, through which those claims can end.
  if (const auto trouble = ListenTrouble()) return Error(Code::kUnavailable, trouble->message);
  if (!uses_dra()) return {};
  if (!duties_.listens) return duties_.takes_claims;
  if (!publish_error_.empty()) return Error(Code::kUnavailable, publish_error_);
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

std::vector<report::ResourceReport> DraPlugin::Report(bool with_ids) const {
  std::map<std::string, report::ResourceReport> by_name;
  for (const Offered& device : offered_) {
    report::ResourceReport& out = by_name[device.resource];
    out.name = device.resource;
    out.registration = server_->registration();
    const bool healthy = device.blocked_by.empty();
    ++out.capacity;
    ++(healthy ? out.healthy : out.unhealthy[device.blocked_by.name()]);
    if (device.claimed) ++out.in_use;
    if (!with_ids) continue;
    using enum report::Health;
    const auto replica = dra::ReplicaOf(device.name);
    out.devices.push_back({replica ? fmt::format("{}::{}", device.uuid, *replica) : device.uuid,
                           healthy ? kHealthy : kUnhealthy, device.blocked_by.name()});
  }
  std::vector<report::ResourceReport> all;
  for (auto& [name, resource] : by_name) all.push_back(std::move(resource));
  return all;
}

// The scheduler takes the first devices that fit.
Result<report::Preview> DraPlugin::Preview(const std::string& resource, int count) const {
  const auto has = [this](const std::string& name) {
    return std::ranges::count(offered_, name, &Offered::resource) > 0;
  };
  report::Preview out{.resource = resource.empty() ? "nvidia.com/gpu" : resource};
  if (!has(out.resource) && resource.empty() && offers()) out.resource = offered_.front().resource;
  if (has("nvidia.com/" + resource)) out.resource = "nvidia.com/" + resource;
  if (!has(out.resource)) return Error(Code::kNotFound, "this node does not offer " + out.resource);
  for (const Offered& device : offered_) {
    if (device.resource != out.resource || !device.blocked_by.empty() || device.claimed) continue;
    if (std::cmp_greater_equal(out.free++, count)) continue;
    out.devices.push_back(device.index);
    if (!dra::ReplicaOf(device.name)) continue;
    if (count > 1 && settings_.sharing.fail_requests_greater_than_one) {
      return Error(Code::kInvalidArgument, "the pod would not start (failRequestsGreaterThanOne)");
    }
    out.policy = config::Name(settings_.plugin.shared_devices_allocation_policy);
  }
  if (std::cmp_less_equal(count, out.free)) return out;
  return Error(Code::kUnavailable, fmt::format("{}: asked for {}; free and Healthy: {}",
                                               out.resource, count, out.free));
}

}  // namespace ndp::draplugin
