#include "status/status_document.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <set>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/text.h"
#include "config/enum_names.h"
#include "resources/preferred.h"
#include "status/status_text.h"

namespace ndp::status {
namespace {

// With more replicas, the list of a resource would cost megabytes and block the loop.
constexpr std::size_t kMaxListedDevices = 1000;

doc::Value Driver(const StatusInputs& in, const machine::MachineState& machine) {
  const machine::DriverSession& session = in.machine.session();
  doc::Value out = doc::Value::Map();
  out.Set("open", session.open());
  if (!in.machine.driver_error().empty()) out.Set("error", in.machine.driver_error());
  if (const auto since = session.released_since()) {
    out.Set("releasedSince", FormatWallTime(*since));
    out.Set("closed", session.closed());
  }
  if (const auto last = session.last_answer()) out.Set("lastAnswer", FormatWallTime(*last));
  out.Set("platform", std::string(machine::PlatformName(machine.platform)));
  out.Set("version", machine.driver.driver_version);
  if (!in.toolkit_version.empty()) out.Set("toolkitVersion", in.toolkit_version);
  out.Set("linksRead", machine.links != nullptr);
  return out;
}

// How many devices of which resource the GPU is offered as: {"nvidia.com/mig-1g.10gb": 7}.
doc::Value Offered(const machine::Gpu& gpu, const machine::MachineState& machine,
                   const resources::Resources& offered) {
  // On these platforms one device stands for all GPUs.
  const bool all_in_one =
      machine.platform == machine::Platform::kTegra || machine.platform == machine::Platform::kWsl;
  doc::Value out = doc::Value::Map();
  for (const resources::Resource& resource : offered.resources) {
    int ids = 0;
    for (const resources::Device& device : resource.devices) {
      if (device.gpu_uuid == gpu.uuid || (all_in_one && gpu.excluded.empty())) ids += device.ids();
    }
    if (ids > 0) out.Set(resource.name, ids);
  }
  return out;
}

// The condition that keeps new pods off this GPU; null if there is none. `offered`: by Offered, or
// an empty map to leave out what depends on how the GPU is offered.
const Condition* Blocking(const Conditions& conditions, const machine::Gpu& gpu,
                          const doc::Value& offered) {
  for (const auto& [source, all] : conditions.all()) {
    for (const Condition& condition : all) {
      const Target& target = condition.target;
      if (condition.blocks && !target.gpu_instance &&
          (target.gpu.empty() || target.gpu == gpu.uuid) &&
          (target.resource.empty() || offered.Find(target.resource) != nullptr)) {
        return &condition;
      }
    }
  }
  return nullptr;
}

bool BlocksMigDevices(const Conditions& conditions, const machine::Gpu& gpu) {
  return std::ranges::any_of(conditions.all(), [&](const auto& source) {
    return std::ranges::any_of(source.second, [&](const Condition& condition) {
      return condition.blocks && condition.target.gpu_instance && condition.target.gpu == gpu.uuid;
    });
  });
}

// The devices that pods hold, each with its pod.
using HeldDevices = std::vector<std::pair<Target, std::string>>;

HeldDevices FindHeldDevices(const resources::PodDevices& pods,
                            const machine::MachineState& machine) {
  HeldDevices held;
  for (const std::string& resource : pods.ResourceNames()) {
    for (const auto& [id, pod] : pods.Ids(resource)) {
      if (!IsOwnIdForm(id)) continue;  // of another device plugin
      const std::string uuid(StripReplica(id));
      Target device{.resource = resource, .gpu = uuid};
      if (const machine::Gpu* gpu = machine.FindUuid(uuid)) {
        device.gpu = gpu->uuid;
        const auto mig = std::ranges::find(gpu->mig, uuid, &machine::MigDevice::uuid);
        if (mig != gpu->mig.end()) {
          device.gpu_instance = mig->gpu_instance;
          device.compute_instance = mig->compute_instance;
        }
      }
      held.emplace_back(std::move(device), pod);
    }
  }
  return held;
}

// The pods that hold the device or a part of it: "namespace/name", or the UID of a new pod.
doc::Value PodsOf(const Target& device, const HeldDevices& held, const StatusInputs& in) {
  std::set<std::string> pods;
  for (const auto& [part, pod] : held) {
    if (!device.Overlaps(part)) continue;
    const auto name = in.pod_names.find(pod);
    pods.insert(name == in.pod_names.end() ? pod : name->second);
  }
  return std::vector<doc::Value>(pods.begin(), pods.end());
}

doc::Value MigDevices(const machine::Gpu& gpu, const HeldDevices& held, const StatusInputs& in) {
  doc::Value out = doc::Value::List();
  for (const machine::MigDevice& mig : gpu.mig) {
    const Target target{.gpu = gpu.uuid,
                        .gpu_instance = mig.gpu_instance,
                        .compute_instance = mig.compute_instance};
    doc::Value entry = doc::Value::Map();
    entry.Set("profile", mig.profile);
    entry.Set("uuid", mig.uuid);
    if (mig.attributes) entry.Set("slices", mig.attributes->compute_instance_slices);
    if (const Condition* why = in.conditions.Blocking(target)) entry.Set("reason", why->reason);
    entry.Set("pods", PodsOf(target, held, in));
    out.Append(std::move(entry));
  }
  return out;
}

doc::Value Gpu(const StatusInputs& in, const machine::MachineState& machine,
               const HeldDevices& held, const machine::Gpu& gpu) {
  doc::Value out = doc::Value::Map();
  out.Set("index", gpu.index);
  out.Set("uuid", gpu.uuid);
  const bool healthy = Blocking(in.conditions, gpu, doc::Value::Map()) == nullptr;
  out.Set("health", healthy ? "Healthy" : "Unhealthy");
  const doc::Value offered = Offered(gpu, machine, in.resources);
  if (!gpu.excluded.empty()) {
    out.Set("state", "excluded");
  } else if (const Condition* why = Blocking(in.conditions, gpu, offered)) {
    out.Set("state", GpuState(*why));
    out.Set("reason", why->reason);
  } else if (offered.entries().empty()) {
    out.Set("state", "not offered");
  } else {
    out.Set("state", BlocksMigDevices(in.conditions, gpu) ? "partly available" : "available");
  }
  out.Set("offered", offered);
  const Target whole{.gpu = gpu.uuid};
  out.Set("inUse", std::ranges::count_if(
                       held, [&](const auto& each) { return whole.Overlaps(each.first); }));
  out.Set("pods", PodsOf(whole, held, in));
  if (!gpu.mig.empty()) out.Set("migDevices", MigDevices(gpu, held, in));
  out.Set("name", gpu.model());
  out.Set("pciBusId", gpu.pci_bus_id);
  if (!gpu.present) out.Set("present", false);
  if (!gpu.excluded.empty()) out.Set("excluded", gpu.excluded);
  if (gpu.minor) out.Set("minor", *gpu.minor);
  if (gpu.numa_node) out.Set("numaNode", *gpu.numa_node);
  if (gpu.memory_bytes) out.Set("memoryMiB", *gpu.memory_bytes >> 20);
  if (gpu.compute_capability) {
    out.Set("computeCapability",
            fmt::format("{}.{}", gpu.compute_capability->first, gpu.compute_capability->second));
  }
  if (gpu.mig_mode) {
    out.Set("mig", gpu.mig_mode->current ? "enabled" : "disabled");
    if (gpu.mig_mode->pending != gpu.mig_mode->current) {
      out.Set("migPending", gpu.mig_mode->pending ? "enabled" : "disabled");
    }
  }
  return out;
}

// The words of `nvidia-smi topo -m`.
std::string LinkName(const machine::Links::Pair& pair) {
  if (pair.nvlinks > 0) return fmt::format("NV{}", pair.nvlinks);
  constexpr std::string_view kNames[] = {"PIX", "PIX", "PXB", "PHB", "NODE", "SYS"};
  const int level = pair.ancestor / 10;
  return std::string(level >= 0 && level <= 5 ? kNames[level] : "SYS");
}

// One row for each GPU, with a word for each GPU, both in the order of `gpus`.
doc::Value LinkMatrix(const machine::MachineState& machine) {
  doc::Value rows = doc::Value::List();
  for (const machine::Gpu& from : machine.gpus) {
    doc::Value row = doc::Value::List();
    for (const machine::Gpu& to : machine.gpus) {
      const auto pair = machine.links->pairs.find({from.uuid, to.uuid});
      row.Append(&from == &to                         ? "X"
                 : pair == machine.links->pairs.end() ? "?"
                                                      : LinkName(pair->second));
    }
    rows.Append(std::move(row));
  }
  return rows;
}

// Commands in next steps have "<GPU>" for the index. They get the UUID if the index could mean
// another GPU.
std::string WithGpu(std::string text, const std::string& uuid,
                    const machine::MachineState& machine) {
  constexpr std::string_view kGpu = "<GPU>";
  if (uuid.empty()) return text;
  const machine::Gpu* gpu = machine.FindUuid(uuid);
  const bool unique =
      gpu != nullptr && std::ranges::count(machine.gpus, gpu->index, &machine::Gpu::index) == 1;
  const std::string name = unique ? fmt::to_string(gpu->index) : uuid;
  for (std::size_t at = 0; (at = text.find(kGpu, at)) != std::string::npos; at += name.size()) {
    text.replace(at, kGpu.size(), name);
  }
  return text;
}

doc::Value ConditionsList(const StatusInputs& in, const machine::MachineState& machine,
                          const HeldDevices& held) {
  doc::Value out = doc::Value::List();
  for (const auto& [source, all] : in.conditions.all()) {
    for (const Condition& condition : all) {
      const Target& target = condition.target;
      doc::Value entry = doc::Value::Map();
      entry.Set("reason", condition.reason);
      if (!target.resource.empty()) entry.Set("resource", target.resource);
      if (!target.gpu.empty()) {
        entry.Set("gpu", target.gpu);
        const machine::Gpu* gpu = machine.FindUuid(target.gpu);
        if (gpu != nullptr) entry.Set("index", gpu->index);
      }
      if (target.gpu_instance) entry.Set("gpuInstance", *target.gpu_instance);
      if (target.compute_instance) entry.Set("computeInstance", *target.compute_instance);
      entry.Set("blocks", condition.blocks);
      entry.Set("message", condition.message);
      if (!condition.next_step.empty()) {
        entry.Set("nextStep", WithGpu(condition.next_step, target.gpu, machine));
      }
      if (condition.since) entry.Set("since", FormatWallTime(*condition.since));
      entry.Set("count", condition.count);
      std::set<std::string> pods;  // that hold a device that is Unhealthy because of it
      for (const auto& [device, pod] : held) {
        if (condition.blocks && target.Overlaps(device)) pods.insert(pod);
      }
      if (!pods.empty()) entry.Set("pods", std::vector<doc::Value>(pods.begin(), pods.end()));
      out.Append(std::move(entry));
    }
  }
  return out;
}

std::size_t CountHealthy(const deviceplugin::ResourceServer& server) {
  const auto& devices = server.view()->devices();
  return static_cast<std::size_t>(
      std::ranges::count_if(devices, &deviceplugin::ListedDevice::healthy));
}

std::map<std::string, int> UnhealthyByReason(const deviceplugin::ResourceServer& server) {
  std::map<std::string, int> counts;
  for (const deviceplugin::ListedDevice& device : server.view()->devices()) {
    if (!device.healthy) ++counts[device.reason];
  }
  return counts;
}

doc::Value Resource(const deviceplugin::ResourceServer& server, std::size_t in_use, bool details) {
  doc::Value out = doc::Value::Map();
  out.Set("name", server.resource());
  out.Set("capacity", server.view()->devices().size());
  out.Set("healthy", CountHealthy(server));
  out.Set("inUse", in_use);
  doc::Value& reasons = out.Set("unhealthy", doc::Value::Map());
  for (const auto& [reason, count] : UnhealthyByReason(server)) reasons.Set(reason, count);
  const deviceplugin::Registration::State state = server.state();
  doc::Value& registration = out.Set("registration", doc::Value::Map());
  if (state.wanted) registration.Set("registered", state.registered);
  registration.Set("endpoint", state.endpoint);
  if (state.since) registration.Set("since", FormatWallTime(*state.since));
  if (!state.last_error.empty()) registration.Set("lastError", state.last_error);
  registration.Set("registrations", state.registrations);
  registration.Set("losses", state.losses);
  registration.Set("streams", server.streams());
  if (!details || server.view()->devices().size() > kMaxListedDevices) return out;
  doc::Value& devices = out.Set("devices", doc::Value::List());
  for (const deviceplugin::ListedDevice& device : server.view()->devices()) {
    doc::Value entry = doc::Value::Map();
    entry.Set("id", device.id);
    entry.Set("health", device.healthy ? "Healthy" : "Unhealthy");
    if (!device.healthy) entry.Set("reason", device.reason);
    devices.Append(std::move(entry));
  }
  return out;
}

}  // namespace

doc::Value ChangedSettings(const config::Loaded& loaded) {
  doc::Value out = doc::Value::List();
  for (const auto& [name, value] : config::NotDefault(loaded)) {
    out.Append(
        doc::MapOf({{"name", name}, {"value", value}, {"origin", loaded.origins.at(name).Text()}}));
  }
  return out;
}

doc::Value StatusDocument(const StatusInputs& in, WallTime now, bool details) {
  const auto known = in.machine.state();
  static const machine::MachineState none;
  const machine::MachineState& machine = known ? *known : none;

  doc::Value out = doc::Value::Map();
  out.Set("summary", "");  // set at the end
  out.Set("version", in.version);
  out.Set("time", FormatWallTime(now));
  out.Set("driver", Driver(in, machine));
  const HeldDevices held = FindHeldDevices(in.pods, machine);
  doc::Value& gpus = out.Set("gpus", doc::Value::List());
  for (const machine::Gpu& gpu : machine.gpus) gpus.Append(Gpu(in, machine, held, gpu));
  doc::Value& unreadable = out.Set("unreadableGpus", doc::Value::List());
  for (const machine::UnreadableGpu& gpu : machine.unreadable) {
    doc::Value entry = doc::Value::Map();
    entry.Set("index", gpu.index);
    entry.Set("reason", gpu.reason);
    unreadable.Append(std::move(entry));
  }
  if (machine.links != nullptr) out.Set("links", LinkMatrix(machine));
  out.Set("conditions", ConditionsList(in, machine, held));
  doc::Value& resources = out.Set("resources", doc::Value::List());
  for (const auto& [name, server] : in.device_plugin.servers()) {
    resources.Append(Resource(*server, in.pods.Ids(name).size(), details));
  }
  doc::Value& not_offered = out.Set("notOffered", doc::Value::List());
  for (const resources::NotOffered& device : in.resources.not_offered) {
    doc::Value entry = doc::Value::Map();
    entry.Set("index", device.index);
    entry.Set("uuid", device.uuid);
    entry.Set("reason", device.reason);
    not_offered.Append(std::move(entry));
  }
  if (!in.labels.empty()) {
    doc::Value& labels = out.Set("labels", doc::Value::Map());
    for (const auto& [name, value] : in.labels) labels.Set(name, value);
  }
  if (!in.driver_access.strategy.empty()) {
    doc::Value& device_list = out.Set("deviceList", doc::Value::Map());
    device_list.Set("strategy", in.driver_access.strategy);
    device_list.Set("why", in.driver_access.why);
  }
  if (!in.loaded.file_error.empty()) {
    out.Set("savedConfig", config::SavedFile(in.loaded.settings));
  }
  out.Set("changedSettings", in.changed_settings);
  out.Set("recentChanges", in.changes.List());
  if (details) out.Set("settings", config::ToJson(in.loaded));
  out.Set("summary", Summary(out));
  return out;
}

Result<doc::Value> PreferredDevices(const StatusInputs& in, const std::string& resource,
                                    int count) {
  const auto& servers = in.device_plugin.servers();
  auto server = servers.find(resource.empty() ? "nvidia.com/gpu" : resource);
  if (server == servers.end() && resource.empty()) server = servers.begin();
  if (server == servers.end()) server = servers.find("nvidia.com/" + resource);
  if (server == servers.end()) {
    std::vector<std::string> names;
    for (const auto& [name, each] : servers) names.push_back(name);
    return Error(Code::kNotFound, names.empty()
                                      ? "this node offers no resource"
                                      : fmt::format("this node does not offer {}; it offers {}",
                                                    resource, Join(names, ", ")));
  }
  const deviceplugin::ResourceView& view = *server->second->view();
  std::vector<std::string_view> free;
  for (const deviceplugin::ListedDevice& device : view.devices()) {
    if (device.healthy && !in.pods.Holds(view.name(), device.id)) free.emplace_back(device.id);
  }
  if (std::cmp_greater(count, free.size())) {
    return Error(Code::kUnavailable, fmt::format("{}: asked for {}; free and Healthy: {}",
                                                 view.name(), count, free.size()));
  }
  const config::AllocationPolicy policy = view.resource().policy;
  NDP_TRY(const auto ids,
          resources::Prefer(view.pool(), view.scores(), policy, {.available = free, .size = count})
              .Context(view.name()));
  const auto is_share = [](const std::string& id) { return StripReplica(id) != id; };
  if (view.resource().options.fail_requests_greater_than_one && count > 1 &&
      std::ranges::any_of(ids, is_share)) {
    return Error(Code::kInvalidArgument, "the pod would be rejected (failRequestsGreaterThanOne)");
  }
  doc::Value out = doc::Value::Map();
  out.Set("resource", view.name());
  out.Set("free", free.size());
  if (!view.pool().exclusive()) out.Set("policy", config::Name(policy));
  doc::Value& devices = out.Set("devices", doc::Value::List());
  for (const std::string& id : ids) {
    devices.Append(view.resource().units[view.pool().DeviceOf(*view.pool().Find(id))].index);
  }
  return out;
}

doc::Value NodeDocument(doc::Value all) {
  for (doc::Value& gpu : all.Find("gpus")->items()) {
    std::erase_if(gpu.entries(), [](const doc::Value::Entry& entry) {
      return entry.key != "index" && entry.key != "uuid" && entry.key != "health";
    });
  }
  for (doc::Value& condition : all.Find("conditions")->items()) {
    // Each change of the file wakes the agent, and the count can change often.
    std::erase_if(condition.entries(), [](const auto& entry) { return entry.key == "count"; });
  }
  doc::Value out = doc::Value::Map();
  for (const char* part : {"labels", "gpus", "conditions"}) {
    if (const doc::Value* value = all.Find(part)) out.Set(part, *value);
  }
  return out;
}

void UpdateGauges(const StatusInputs& in, metrics::Registry& metrics) {
  using Gauges = std::vector<std::pair<metrics::Labels, double>>;
  Gauges listed;
  Gauges healthy;
  Gauges unhealthy;
  Gauges registered;
  for (const auto& [name, server] : in.device_plugin.servers()) {
    listed.push_back({{{"resource", name}}, static_cast<double>(server->view()->devices().size())});
    healthy.push_back({{{"resource", name}}, static_cast<double>(CountHealthy(*server))});
    for (const auto& [reason, count] : UnhealthyByReason(*server)) {
      unhealthy.push_back({{{"resource", name}, {"reason", reason}}, static_cast<double>(count)});
    }
    registered.push_back({{{"resource", name}}, server->state().registered ? 1.0 : 0.0});
  }
  metrics.ReplaceGauges("ndp_devices", "Devices on the list of a resource.", listed);
  metrics.ReplaceGauges("ndp_devices_healthy",
                        "Devices on the list of a resource that are Healthy.", healthy);
  metrics.ReplaceGauges("ndp_devices_unhealthy", "Unhealthy devices of a resource, by reason.",
                        unhealthy);
  metrics.ReplaceGauges("ndp_registered",
                        "1 while the kubelet has the resource and reads its list.", registered);

  std::map<metrics::Labels, double> conditions;
  for (const auto& [source, all] : in.conditions.all()) {
    for (const Condition& condition : all) {
      ++conditions[{{"reason", condition.reason},
                    {"gpu", condition.target.gpu},
                    {"resource", condition.target.resource},
                    {"blocks", condition.blocks ? "true" : "false"}}];
    }
  }
  metrics.ReplaceGauges(
      "ndp_conditions",
      "What is wrong now, by reason. With blocks=\"true\" devices are Unhealthy because of it.",
      Gauges(conditions.begin(), conditions.end()));

  const machine::DriverSession& session = in.machine.session();
  const auto machine = in.machine.state();
  Gauges pods;
  if (machine != nullptr) {
    const HeldDevices held = FindHeldDevices(in.pods, *machine);
    for (const machine::Gpu& gpu : machine->gpus) {
      for (const doc::Value& pod : PodsOf({.gpu = gpu.uuid}, held, in).items()) {
        // Prometheus itself sets the label `pod`, to the pod of this program.
        pods.push_back(
            {{{"gpu", gpu.uuid}, {"index", fmt::to_string(gpu.index)}, {"used_by", pod.Text()}},
             1.0});
      }
    }
  }
  metrics.ReplaceGauges("ndp_gpu_pods", "1 for each pod that has a GPU or a part of it.", pods);
  const auto set = [&metrics](const char* name, const char* help, double value) {
    metrics.AddGauge(name, help).Set(value);
  };
  set("ndp_driver_up", "Whether a session with the NVIDIA driver is open.", session.open() ? 1 : 0);
  set("ndp_driver_released", "Whether `ndp release` keeps the driver closed.",
      session.released() ? 1 : 0);
  const auto answered = session.last_answer();
  set("ndp_driver_last_answer_timestamp_seconds",
      "When the driver last answered, as Unix time; 0 before its first answer.",
      answered ? std::chrono::duration<double>(answered->time_since_epoch()).count() : 0);
  set("ndp_gpus", "GPUs that are known, including missing ones.",
      machine ? static_cast<double>(machine->gpus.size()) : 0);
}

}  // namespace ndp::status
