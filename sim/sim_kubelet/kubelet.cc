#include "sim_kubelet/kubelet.h"

#include <absl/strings/escaping.h>
#include <fmt/format.h>
#include <grpcpp/server_posix.h>

#include <algorithm>
#include <ranges>

#include "base/text.h"
#include "doc/json.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "pod_resources.grpc.pb.h"
#include "sim_kubelet/listener.h"
#include "sim_kubelet/plugin_connection.h"

namespace ndp::sim {
namespace {

using Stub = PluginConnection::Stub;

constexpr const char* kCheckpoint = "kubelet_internal_checkpoint";
constexpr Duration kDialLimit = std::chrono::seconds(10);
constexpr Duration kDialPause = std::chrono::milliseconds(100);

MonoTime Now() { return SystemClock().Now(); }

Kubelet::Devices ToDevices(const v1beta1::ListAndWatchResponse& list) {
  Kubelet::Devices devices;
  for (const auto& device : list.devices()) {
    Kubelet::Device& out = devices[device.id()];
    out.healthy = device.health() == "Healthy";
    for (const auto& node : device.topology().nodes()) out.numa_nodes.push_back(node.id());
  }
  return devices;
}

int CountHealthy(const Kubelet::Devices& devices) {
  return static_cast<int>(
      std::ranges::count_if(devices, [](const auto& device) { return device.second.healthy; }));
}

template <typename Request>
Request ForDevices(const std::vector<std::string>& ids) {
  Request request;
  for (const std::string& id : ids) request.add_devices_ids(id);
  return request;
}

}  // namespace

struct Kubelet::Server {
  struct Registration final : v1beta1::Registration::Service {
    Kubelet& kubelet;
    explicit Registration(Kubelet& the_kubelet) : kubelet(the_kubelet) {}
    grpc::Status Register(grpc::ServerContext*, const v1beta1::RegisterRequest* request,
                          v1beta1::Empty*) override {
      const Status status = kubelet.Register(*request);
      const std::lock_guard lock(kubelet.mutex_);
      const JsonFields about = {{"resource", request->resource_name()},
                                {"endpoint", request->endpoint()},
                                {"error", status.ok() ? "" : status.error().message()}};
      kubelet.Log(status.ok() ? "registered" : "register-failed", about);
      if (status.ok()) return grpc::Status::OK;
      return {grpc::StatusCode::UNKNOWN, status.error().message()};
    }
  };
  struct PodResources final : v1::PodResourcesLister::Service {
    Kubelet& kubelet;
    explicit PodResources(Kubelet& the_kubelet) : kubelet(the_kubelet) {}
    grpc::Status List(grpc::ServerContext*, const v1::ListPodResourcesRequest*,
                      v1::ListPodResourcesResponse* response) override {
      const std::lock_guard lock(kubelet.mutex_);
      kubelet.ended_pods_.clear();
      std::vector<Pod> pods = kubelet.state_.pods;
      if (kubelet.lists_last_ended_) {
        pods.insert(pods.end(), kubelet.last_ended_.begin(), kubelet.last_ended_.end());
      }
      for (const Pod& pod : pods) {
        v1::PodResources& entry = *response->add_pod_resources();
        const auto named = kubelet.pod_names_.find(pod.name);
        const std::string name =
            named == kubelet.pod_names_.end() ? "default/" + pod.name : named->second;
        entry.set_name(name.substr(name.find('/') + 1));
        entry.set_namespace_(name.substr(0, name.find('/')));
        if (pod.init) continue;
        v1::ContainerResources& container = *entry.add_containers();
        container.set_name("main");
        v1::ContainerDevices& devices = *container.add_devices();
        devices.set_resource_name(pod.resource);
        for (const std::string& id : pod.devices) devices.add_device_ids(id);
      }
      return grpc::Status::OK;
    }
    grpc::Status Get(grpc::ServerContext*, const v1::GetPodResourcesRequest*,
                     v1::GetPodResourcesResponse*) override {
      if (kubelet.options_.version != Version::k131) return grpc::Status::OK;
      return {grpc::StatusCode::UNKNOWN, "the method Get is turned off"};
    }
  };

  explicit Server(Kubelet& kubelet) : registration(kubelet), pod_resources(kubelet) {
    grpc::ServerBuilder builder;
    builder.RegisterService(&registration);
    builder.RegisterService(&pod_resources);
    server = builder.BuildAndStart();
  }
  ~Server() {
    listeners.clear();
    server->Shutdown(std::chrono::system_clock::now());
  }
  Status Listen(const std::filesystem::path& path) {
    NDP_TRY(os::MakeDirectory(path.parent_path()));
    NDP_TRY(auto listener, Listener::Open(path, [this](os::UniqueFd connection) {
              grpc::AddInsecureChannelFromFd(server.get(), connection.Release());
            }));
    listeners.push_back(std::move(listener));
    return {};
  }

  Registration registration;
  PodResources pod_resources;
  std::unique_ptr<grpc::Server> server;
  std::vector<std::unique_ptr<Listener>> listeners;
};

doc::Value ToJson(const Kubelet::Devices& devices) {
  return Array(devices, [](const auto& entry) {
    const auto& [id, device] = entry;
    doc::Value json = Object({{"id", id}, {"health", device.healthy ? "Healthy" : "Unhealthy"}});
    if (!device.numa_nodes.empty()) json.Set("numa", Array(device.numa_nodes));
    return json;
  });
}

int Kubelet::State::Capacity(std::string_view resource) const {
  const auto found = resources.find(resource);
  return found == resources.end() ? 0 : static_cast<int>(found->second.devices.size());
}
int Kubelet::State::Healthy(std::string_view resource) const {
  const auto found = resources.find(resource);
  return found == resources.end() ? 0 : CountHealthy(found->second.devices);
}
int Kubelet::State::Endpoints(std::string_view resource) const {
  const auto found = resources.find(resource);
  return found == resources.end() ? 0 : static_cast<int>(found->second.endpoints.size());
}

Kubelet::Kubelet(Options options) : options_(std::move(options)) {}
Kubelet::~Kubelet() { Stop(); }

Status Kubelet::Start() {
  const std::lock_guard one(lifecycle_);
  if (server_) return Error(Code::kInvalidArgument, "the kubelet is running");
  NDP_TRY(os::MakeDirectory(options_.directory));
  std::error_code ignored;
  for (const auto& entry : std::filesystem::directory_iterator(options_.directory)) {
    if (entry.is_socket(ignored) && entry.path().filename() != kControlSocket) {
      std::filesystem::remove(entry.path(), ignored);
    }
  }
  {
    const std::lock_guard lock(mutex_);
    ReadCheckpoint();
    state_.running = true;
  }
  auto server = std::make_unique<Server>(*this);
  if (!options_.pod_resources.empty()) NDP_TRY(server->Listen(options_.pod_resources));
  NDP_TRY(server->Listen(options_.directory / kKubeletSocket));
  server_ = std::move(server);
  const std::lock_guard lock(mutex_);
  Log("listening", {});
  return {};
}

void Kubelet::Stop(bool leave_socket) {
  const std::lock_guard one(lifecycle_);
  if (!server_) return;
  {
    const std::lock_guard lock(mutex_);
    state_.running = false;
    for (const auto& plugin : connections_) plugin->Close();
    changed_.notify_all();
  }
  for (const auto& listener : server_->listeners) {
    if (leave_socket) listener->LeaveFile();
  }
  server_.reset();  // waits for Register calls, so there is no new reader after this
  for (std::thread& reader : readers_) reader.join();
  readers_.clear();
  const std::lock_guard lock(mutex_);
  connections_.clear();
  state_ = {};
  last_admitted_.clear();
  ended_pods_.clear();
  last_ended_.clear();
  node_.clear();
  Log("stopped", {});
}

void Kubelet::RemoveCheckpoint() const {
  std::error_code ignored;
  std::filesystem::remove(options_.directory / kCheckpoint, ignored);
}

Kubelet::State Kubelet::state() const {
  const std::lock_guard lock(mutex_);
  return state_;
}

bool Kubelet::WaitUntil(const std::function<bool(const State&)>& condition, Duration limit) const {
  Lock lock(mutex_);
  return changed_.wait_for(lock, limit, [&] { return condition(state_); });
}

void Kubelet::SetRegisterFault(RegisterFault fault) {
  const std::lock_guard lock(mutex_);
  fault_ = std::move(fault);
  ++faults_;
  changed_.notify_all();
}

// --- plugins ---

Status Kubelet::Register(const v1beta1::RegisterRequest& request) {
  const std::string& name = request.resource_name();
  Lock lock(mutex_);
  state_.registrations.push_back(request.endpoint());
  changed_.notify_all();
  Log("register", {{"resource", name}, {"endpoint", request.endpoint()}});
  if (fault_.calls > 0) {
    --fault_.calls;
    const std::string refusal = fault_.refusal;
    const int number = faults_;
    changed_.wait_for(lock, fault_.delay, [&] { return faults_ != number || !state_.running; });
    if (!refusal.empty()) return Error(Code::kUnavailable, refusal);
  }
  if (request.version() != "v1beta1") {
    return Error(Code::kInvalidArgument, "API version " + request.version() + " is not supported");
  }
  if (Split(name, '/').size() != 2) {
    return Error(Code::kInvalidArgument, "the resource name " + name + " is invalid");
  }
  Status status = Connect(name, request.endpoint(), lock);
  const auto resource = state_.resources.find(name);
  if (status.ok() || resource == state_.resources.end()) return status;
  // After a failure a kubelet forgets the plugin that it knows by the same key.
  for (Endpoint& endpoint : resource->second.endpoints) {
    if (options_.version != Version::k137 || endpoint.plugin->socket == request.endpoint()) {
      endpoint.forgotten = true;
    }
  }
  return status;
}

Status Kubelet::Connect(const std::string& name, const std::string& socket, Lock& lock) {
  const MonoTime end = Now() + kDialLimit;
  auto plugin = PluginConnection::Open(options_.directory / socket);
  while (!plugin.ok() && state_.running && Now() < end) {
    changed_.wait_for(lock, kDialPause);
    plugin = PluginConnection::Open(options_.directory / socket);
  }
  if (!plugin.ok()) return std::move(plugin).error().WithContext("failed to dial device plugin");
  if (!state_.running) return Error(Code::kUnavailable, "the kubelet is stopping");
  connections_.push_back(*plugin);
  lock.unlock();
  auto options =
      (*plugin)->Call("GetDevicePluginOptions", &Stub::GetDevicePluginOptions, v1beta1::Empty());
  lock.lock();
  if (!options.ok()) return std::move(options).error();
  if (!state_.running) return Error(Code::kUnavailable, "the kubelet is stopping");

  std::vector<Endpoint>& endpoints = state_.resources[name].endpoints;
  if (options_.version != Version::k137) {
    endpoints.clear();
  } else if (std::ranges::any_of(endpoints, [&](const Endpoint& endpoint) {
               return endpoint.plugin->socket == socket;
             })) {
    return Error(Code::kInternal, "device plugin already connected");
  }
  endpoints.push_back({.plugin = *plugin, .options = *options});
  readers_.emplace_back([this, name, plugin = *plugin] { Read(name, plugin); });
  return {};
}

void Kubelet::Read(const std::string& name, const std::shared_ptr<PluginConnection>& plugin) {
  const std::string how = plugin->Watch([&](const v1beta1::ListAndWatchResponse& list) {
    Devices devices = ToDevices(list);
    const std::lock_guard lock(mutex_);
    if (plugin->closed) return;
    ++state_.lists;
    Log("list", {{"resource", name},
                 {"endpoint", plugin->socket},
                 {"healthy", CountHealthy(devices)},
                 {"devices", ToJson(devices)}});
    state_.resources[name].devices = std::move(devices);
    WriteCheckpoint();
    Changed();
  });
  const std::lock_guard lock(mutex_);
  if (state_.running && !plugin->closed) Ended(name, plugin, how);
}

void Kubelet::Ended(const std::string& name, const std::shared_ptr<PluginConnection>& plugin,
                    const std::string& how) {
  Log("stream-ended", {{"resource", name}, {"endpoint", plugin->socket}, {"how", how}});
  Resource& resource = state_.resources[name];
  // Up to 1.36 the kubelet looks for the plugin by its resource. So if an older one ends, it closes
  // the connection to the newer one.
  const auto ended = options_.version != Version::k137
                         ? resource.endpoints.begin()
                         : std::ranges::find(resource.endpoints, plugin, &Endpoint::plugin);
  if (ended == resource.endpoints.end() || ended->forgotten) return;
  ended->plugin->Close();
  resource.endpoints.erase(ended);
  if (resource.endpoints.empty()) {
    for (auto& [id, device] : resource.devices) device.healthy = false;
  }
  Changed();
}

Result<Kubelet::Endpoint> Kubelet::Asked(const std::string& resource) const {
  const std::lock_guard lock(mutex_);
  const auto found = state_.resources.find(resource);
  if (found != state_.resources.end() && !found->second.endpoints.empty()) {
    return found->second.endpoints.back();
  }
  return Error(Code::kNotFound, "no plugin serves " + resource);
}

Status Kubelet::DropStream(const std::string& resource) {
  NDP_TRY(const Endpoint endpoint, Asked(resource));
  const std::lock_guard lock(mutex_);
  endpoint.plugin->Close();
  // Not when the reader notices it: the caller must not see the old state any more.
  Ended(resource, endpoint.plugin, "dropped");
  return {};
}

Status Kubelet::OpenStream(const std::string& resource, const std::string& name) {
  NDP_TRY(const Endpoint endpoint, Asked(resource));
  const std::lock_guard opening(mutex_);
  const auto old = state_.streams.find(name);
  if (old != state_.streams.end() && old->second.open) {
    return Error(Code::kInvalidArgument, name + " is open");
  }
  NDP_TRY(auto plugin, PluginConnection::Open(options_.directory / endpoint.plugin->socket));
  Stream& stream = state_.streams[name] = {.plugin = plugin, .devices = {}};
  connections_.push_back(plugin);
  readers_.emplace_back([this, plugin = std::move(plugin), &stream] {
    plugin->Watch([&](const v1beta1::ListAndWatchResponse& list) {
      const std::lock_guard lock(mutex_);
      ++stream.lists;
      stream.devices = ToDevices(list);
      changed_.notify_all();
    });
    const std::lock_guard lock(mutex_);
    stream.open = false;
    changed_.notify_all();
  });
  return {};
}

Status Kubelet::CloseStream(const std::string& name) {
  Lock lock(mutex_);
  const auto found = state_.streams.find(name);
  if (found == state_.streams.end()) return Error(Code::kNotFound, "no stream " + name);
  found->second.plugin->Close();
  changed_.wait(lock, [&] { return !state_.running || !found->second.open; });
  return {};
}

Result<v1beta1::AllocateResponse> Kubelet::Allocate(
    const std::string& resource, const std::vector<std::vector<std::string>>& containers) {
  NDP_TRY(const Endpoint endpoint, Asked(resource));
  v1beta1::AllocateRequest request;
  for (const auto& devices : containers) {
    *request.add_container_requests() = ForDevices<v1beta1::ContainerAllocateRequest>(devices);
  }
  return endpoint.plugin->Call("Allocate", &Stub::Allocate, request);
}

Result<std::vector<std::string>> Kubelet::Prefer(const std::string& resource,
                                                 const std::vector<std::string>& available,
                                                 const std::vector<std::string>& must_include,
                                                 int count) {
  NDP_TRY(const Endpoint endpoint, Asked(resource));
  v1beta1::PreferredAllocationRequest request;
  auto& container = *request.add_container_requests();
  for (const std::string& id : available) container.add_available_deviceids(id);
  for (const std::string& id : must_include) container.add_must_include_deviceids(id);
  container.set_allocation_size(count);
  NDP_TRY(const auto response,
          endpoint.plugin->Call("GetPreferredAllocation", &Stub::GetPreferredAllocation, request));
  if (response.container_responses_size() == 0) return std::vector<std::string>();
  const auto& ids = response.container_responses(0).deviceids();
  return std::vector<std::string>(ids.begin(), ids.end());
}

Status Kubelet::PreStart(const std::string& resource, const std::vector<std::string>& devices) {
  NDP_TRY(const Endpoint endpoint, Asked(resource));
  const auto answer = endpoint.plugin->Call("PreStartContainer", &Stub::PreStartContainer,
                                            ForDevices<v1beta1::PreStartContainerRequest>(devices));
  return answer.ok() ? Status() : Status(answer.error());
}

// --- pods ---

Result<Kubelet::Admission> Kubelet::Admit(const std::string& pod, const std::string& resource,
                                          int count, bool init, PodStage stage) {
  const std::lock_guard one(admission_);
  Lock lock(mutex_);
  auto admission = Choose(pod, resource, count, init, lock);
  if (!lock) lock.lock();
  if (admission.ok() && !admission->devices.empty()) options_.pod_files.Show(pod, stage);
  Log("admission",
      {{"pod", pod},
       {"resource", resource},
       {"devices", admission.ok() ? Array(admission->devices) : doc::Value()},
       {"error", admission.ok() ? doc::Value() : doc::Value(admission.error().message())}});
  return admission;
}

Result<Kubelet::Admission> Kubelet::Choose(const std::string& pod, const std::string& name,
                                           int count, bool init, Lock& lock) {
  ended_pods_.clear();
  last_ended_.clear();
  if (options_.version == Version::k131) last_admitted_ = pod;
  if (!state_.resources.contains(name)) return Admission();
  const Devices& devices = state_.resources[name].devices;
  std::set<std::string> held;
  for (const Pod& other : state_.pods) {
    const Devices& known = state_.resources[other.resource].devices;
    for (const std::string& id : other.devices) {
      if (options_.topology_policy && !known.empty() && !known.contains(id)) {
        return Crash("a pod holds " + id + ", which is not in the list of " + other.resource, lock);
      }
    }
    if (other.resource != name) continue;
    held.insert(other.devices.begin(), other.devices.end());
    if (other.name != pod || other.init != init) continue;
    // The pod's container starts again.
    if (std::ssize(other.devices) != count) {
      return Error(Code::kInvalidArgument,
                   fmt::format("pod {} changed its request for {} from {} to {}", pod, name,
                               other.devices.size(), count));
    }
    for (const std::string& id : other.devices) {
      if (const auto at = devices.find(id); at == devices.end() || !at->second.healthy) {
        return Error(Code::kUnavailable, "previously allocated devices are no longer healthy");
      }
    }
    return Admission{.devices = {other.devices.begin(), other.devices.end()}, .response = {}};
  }

  std::vector<std::string> available;
  for (const auto& [id, device] : devices) {
    if (device.healthy && !held.contains(id)) available.push_back(id);
  }
  if (std::ssize(available) < count) {
    return Error(Code::kUnavailable,
                 fmt::format("requested number of devices unavailable for {}. Requested: {}, "
                             "Available: {}",
                             name, count, available.size()));
  }
  if (count == 0) return Admission();
  std::ranges::shuffle(available, random_);  // a kubelet's sets have no order
  lock.unlock();

  NDP_TRY(const Endpoint endpoint, Asked(name));
  if (endpoint.options.get_preferred_allocation_available() && std::ssize(available) > count) {
    NDP_TRY(const auto preferred, Prefer(name, available, {}, count));
    // The kubelet ignores devices that it did not offer.
    const std::set<std::string> first(preferred.begin(), preferred.end());
    std::ranges::stable_partition(available,
                                  [&](const std::string& id) { return first.contains(id); });
  }
  available.resize(static_cast<std::size_t>(count));
  NDP_TRY(const auto allocated, Allocate(name, {available}));
  if (allocated.container_responses_size() == 0) {
    return Error(Code::kInternal, "the plugin's answer has no container");
  }
  if (endpoint.options.pre_start_required()) NDP_TRY(PreStart(name, available));

  lock.lock();
  if (!state_.running) return Error(Code::kUnavailable, "the kubelet is stopping");
  for (const std::string& id : available) {
    if (!state_.resources[name].devices.contains(id)) {
      return Crash(id + " left the list during Allocate", lock);
    }
  }
  std::ranges::sort(available);
  state_.pods.push_back(
      {.name = pod,
       .resource = name,
       .devices = {available.begin(), available.end()},
       .init = init,
       .answer = absl::Base64Escape(allocated.container_responses(0).SerializeAsString())});
  terminated_.erase(pod);
  WriteCheckpoint();
  return Admission{.devices = available, .response = allocated.container_responses(0)};
}

Error Kubelet::Crash(const std::string& why, Lock& lock) {
  Log("crashed", {{"why", why}});
  lock.unlock();
  Stop(/*leave_socket=*/true);
  return {Code::kInternal, why + ": the kubelet crashes"};
}

void Kubelet::NamePod(const std::string& pod, const std::string& name) {
  const std::lock_guard lock(mutex_);
  pod_names_[pod] = name;
}

Status Kubelet::Release(const std::string& pod, bool keep_checkpoint) {
  const std::lock_guard lock(mutex_);
  NDP_TRY(End(pod, keep_checkpoint));
  options_.pod_files.Show(pod, PodStage::kDeleted);
  return {};
}

Status Kubelet::Advance(const std::string& pod, PodStage stage) {
  const std::lock_guard lock(mutex_);
  const bool holds = std::ranges::count(state_.pods, pod, &Pod::name) > 0;
  if (stage >= PodStage::kStopping && holds) NDP_TRY(End(pod, /*keep_checkpoint=*/true));
  if (pod == last_admitted_) lists_last_ended_ = stage == PodStage::kCompleted;
  options_.pod_files.Show(pod, stage);
  return {};
}

Status Kubelet::End(const std::string& pod, bool keep_checkpoint) {
  if (pod == last_admitted_) lists_last_ended_ = false;
  for (const Pod& held : state_.pods) {
    if (held.name != pod) continue;
    if (pod == last_admitted_) {
      last_ended_.push_back(held);
    } else if (keep_checkpoint) {
      ended_pods_.push_back(held);
    }
  }
  if (std::erase_if(state_.pods, [&](const Pod& held) { return held.name == pod; }) == 0) {
    return Error(Code::kNotFound, "pod " + pod + " holds nothing");
  }
  terminated_.insert(pod);
  if (!keep_checkpoint) WriteCheckpoint();
  changed_.notify_all();
  return {};
}

// --- what others see
// ------------------------------------------------------------------------------

void Kubelet::Changed() {
  std::map<std::string, std::pair<int, int>> node;
  for (const auto& [name, resource] : state_.resources) {
    // A resource appears with its first device.
    if (resource.devices.empty() && !node_.contains(name)) continue;
    node[name] = {state_.Capacity(name), state_.Healthy(name)};
  }
  if (node != node_) {
    node_ = std::move(node);
    doc::Value resources = doc::Value::Map();
    for (const auto& [name, counts] : node_) {
      resources.Set(name, Object({{"capacity", counts.first}, {"allocatable", counts.second}}));
    }
    Log("node", {{"resources", resources}});
  }
  changed_.notify_all();
}

void Kubelet::Log(std::string_view event, JsonFields fields) const {
  if (!options_.on_event) return;
  const auto us = std::chrono::duration_cast<std::chrono::microseconds>(Now().time_since_epoch());
  doc::Value line = Object({{"us", us.count()}, {"event", event}});
  for (const auto& [key, value] : fields) line.Set(key, value);
  options_.on_event(line);
}

void Kubelet::WriteCheckpoint() const {
  doc::Value registered = doc::Value::Map();
  for (const auto& [name, resource] : state_.resources) {
    doc::Value& healthy = registered.Set(name, doc::Value::List());
    for (const auto& [id, device] : resource.devices) {
      if (device.healthy) healthy.Append(id);
    }
  }
  std::vector<Pod> entries = state_.pods;
  entries.insert(entries.end(), ended_pods_.begin(), ended_pods_.end());
  entries.insert(entries.end(), last_ended_.begin(), last_ended_.end());
  const doc::Value pods = Array(entries, [](const Pod& pod) {
    return Object({{"PodUID", pod.name},
                   {"ContainerName", pod.init ? "init" : "main"},
                   {"ResourceName", pod.resource},
                   {"DeviceIDs", Object({{"-1", Array(pod.devices)}})},
                   {"AllocResp", pod.answer}});
  });
  const doc::Value data = Object({{"PodDeviceEntries", pods}, {"RegisteredDevices", registered}});
  const auto written =
      os::AtomicWriteFile(options_.directory / kCheckpoint,
                          doc::ToJson(Object({{"Data", data}, {"Checksum", 1}})), {.mode = 0600});
  if (!written.ok()) Log("checkpoint-unwritable", {{"error", written.error().message()}});
}

void Kubelet::ReadCheckpoint() {
  const os::HostFs directory(std::filesystem::absolute(options_.directory));
  const auto text = directory.Read(std::string("/") + kCheckpoint);
  const auto file = text.ok() ? doc::ParseJson(*text) : Result<doc::Value>(text.error());
  const doc::Value* data = file.ok() ? file->Find("Data") : nullptr;
  if (data == nullptr) return;
  const doc::Value none;
  const auto at = [&](const doc::Value& value, const char* key) -> const doc::Value& {
    const doc::Value* found = value.Find(key);
    return found != nullptr ? *found : none;
  };
  for (const auto& entry : at(*data, "RegisteredDevices").entries()) state_.resources[entry.key];
  for (const doc::Value& entry : at(*data, "PodDeviceEntries").items()) {
    std::vector<Pod>& pods =
        terminated_.contains(entry.TextAt("PodUID")) ? ended_pods_ : state_.pods;
    Pod& pod = pods.emplace_back(entry.TextAt("PodUID"), entry.TextAt("ResourceName"));
    pod.init = entry.TextAt("ContainerName") == "init";
    pod.answer = entry.TextAt("AllocResp");
    for (const auto& node : at(entry, "DeviceIDs").entries()) {
      for (const doc::Value& id : node.value.items()) pod.devices.insert(id.Text());
    }
  }
}

}  // namespace ndp::sim
