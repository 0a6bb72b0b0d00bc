// A stand-in for the kubelet's device manager, on a real socket. Plugins register with it. It dials
// back, reads their lists and asks them for devices, as a real kubelet does.
//
//   sim::Kubelet kubelet({.directory = dir.path(), .version = sim::Kubelet::Version::k134});
//   ASSERT_THAT(kubelet.Start(), IsOk());  // first removes all sockets in the directory
//   ...                                    // a plugin registers at dir/kubelet.sock
//   ASSERT_TRUE(kubelet.WaitUntil([](const auto& now) { return now.Healthy(kGpu) == 2; }));
//   EXPECT_THAT(kubelet.Allocate(kGpu, {{"GPU-0"}}), IsOk());
//   kubelet.Stop();                        // Start() again, and the kubelet has restarted
//
// Any thread. Functions that call a plugin return when it has answered.
#pragma once

#include <condition_variable>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "device_plugin.pb.h"
#include "sim_kubelet/json.h"
#include "sim_kubelet/pod_files.h"

namespace ndp::sim {

class PluginConnection;

inline constexpr const char* kKubeletSocket = "kubelet.sock";
// Of ndp-sim. A starting kubelet does not remove it.
inline constexpr const char* kControlSocket = "control.sock";

class Kubelet {
 public:
  // What happens if two plugins register the same resource:
  enum class Version {
    k131,  // from 1.25: as k134. It also keeps the pod that it admitted last, even after its end
    k134,  // to 1.36: the newer one replaces the older one, and is closed when the older one ends
    k137,  // both are kept; the newest is asked
  };
  struct Options {
    std::filesystem::path directory;  // of kubelet.sock
    Version version = Version::k137;
    std::filesystem::path pod_resources = {};  // socket of the pod resources API; empty: none
    PodFiles pod_files = {};
    // With a topology policy, a kubelet crashes if a pod holds a device that is not in the list.
    bool topology_policy = false;
    // Gets {"us": monotonic time, "event": "registered", ...} for each thing that happens. Must not
    // call the kubelet.
    std::function<void(const doc::Value&)> on_event = {};
  };

  struct Device {
    bool healthy = true;
    std::vector<std::int64_t> numa_nodes;
    bool operator==(const Device&) const = default;
  };
  using Devices = std::map<std::string, Device>;
  struct Endpoint {
    std::shared_ptr<PluginConnection> plugin;
    v1beta1::DevicePluginOptions options;
    bool forgotten = false;  // the kubelet does not notice its end
  };
  struct Resource {
    Devices devices;                  // the last list of any plugin; without a plugin all Unhealthy
    std::vector<Endpoint> endpoints;  // connected plugins; the last one is asked
  };
  struct Stream {
    std::shared_ptr<PluginConnection> plugin;
    bool open = true;
    std::size_t lists = 0;
    Devices devices;
  };
  struct Pod {
    std::string name, resource;
    std::set<std::string> devices;
    bool init = false;   // of an init container, which the pod resources API leaves out
    std::string answer;  // to Allocate, in base64
  };
  struct State {
    bool running = false;
    std::map<std::string, Resource, std::less<>> resources;
    std::vector<Pod> pods;                   // one entry for each resource of a container
    std::vector<std::string> registrations;  // the socket of each Register call, refused ones too
    std::size_t lists = 0;                   // of all plugins
    std::map<std::string, Stream> streams;   // of OpenStream

    // These count an unknown resource as 0.
    int Capacity(std::string_view resource) const;
    int Healthy(std::string_view resource) const;
    int Endpoints(std::string_view resource) const;
  };

  explicit Kubelet(Options options);
  ~Kubelet();
  Kubelet(const Kubelet&) = delete;
  Kubelet& operator=(const Kubelet&) = delete;

  Status Start();
  // Ends all connections. `leave_socket`: kubelet.sock stays, as after kill -9.
  void Stop(bool leave_socket = false);
  void RemoveCheckpoint() const;

  State state() const;
  // False if it does not come true in time.
  bool WaitUntil(const std::function<bool(const State&)>& condition,
                 Duration limit = std::chrono::seconds(30)) const;

  // The next Register calls wait, and then fail if `refusal` is not empty. Replaces an earlier
  // fault, and ends its waiting.
  struct RegisterFault {
    int calls = 0;
    Duration delay{0};
    std::string refusal = {};
  };
  void SetRegisterFault(RegisterFault fault);

  // Admits a pod: chooses devices, asks the plugin, and remembers what the pod holds. The error is
  // why a kubelet rejects the pod. If the kubelet does not know the resource, the pod starts
  // without devices. `init`: for its init container, besides the devices of its main container.
  struct Admission {
    std::vector<std::string> devices;
    v1beta1::ContainerAllocateResponse response;
  };
  // `name` is "NAMESPACE/NAME". By default, a pod is named like its UID, in the namespace default.
  void NamePod(const std::string& pod, const std::string& name);
  Result<Admission> Admit(const std::string& pod, const std::string& resource, int count,
                          bool init = false, PodStage stage = PodStage::kRunning);
  // `keep_checkpoint`: as with a real kubelet, the file keeps the pod until it is written after an
  // admission or a call of the pod resources API.
  Status Release(const std::string& pod, bool keep_checkpoint = false);
  // Shows the files of that stage. From kStopping on, it releases the pod.
  Status Advance(const std::string& pod, PodStage stage);

  // Single calls to the plugin, which the kubelet does not remember.
  Result<v1beta1::AllocateResponse> Allocate(
      const std::string& resource, const std::vector<std::vector<std::string>>& containers);
  Result<std::vector<std::string>> Prefer(const std::string& resource,
                                          const std::vector<std::string>& available,
                                          const std::vector<std::string>& must_include, int count);
  Status PreStart(const std::string& resource, const std::vector<std::string>& devices);

  // Ends the stream of the plugin that is asked.
  Status DropStream(const std::string& resource);
  // One more stream to the plugin, on a connection of its own.
  Status OpenStream(const std::string& resource, const std::string& name);
  Status CloseStream(const std::string& name);

 private:
  struct Server;
  using Lock = std::unique_lock<std::mutex>;

  Status Register(const v1beta1::RegisterRequest& request);
  Status Connect(const std::string& name, const std::string& socket, Lock& lock);
  void Read(const std::string& name, const std::shared_ptr<PluginConnection>& plugin);
  Result<Endpoint> Asked(const std::string& resource) const;
  Result<Admission> Choose(const std::string& pod, const std::string& name, int count, bool init,
                           Lock& lock);
  Error Crash(const std::string& why, Lock& lock);
  // With mutex_:
  void Ended(const std::string& name, const std::shared_ptr<PluginConnection>& plugin,
             const std::string& how);
  Status End(const std::string& pod, bool keep_checkpoint);
  void Changed();
  void Log(std::string_view event, JsonFields fields) const;
  void ReadCheckpoint();
  void WriteCheckpoint() const;

  const Options options_;
  std::mutex lifecycle_;  // Start and Stop
  std::unique_ptr<Server> server_;
  std::mutex admission_;  // one pod at a time

  mutable std::mutex mutex_;
  mutable std::condition_variable changed_;
  State state_;
  std::vector<Pod> ended_pods_;  // still written to the checkpoint
  std::string last_admitted_;    // only with k131
  std::vector<Pod> last_ended_;  // its entries, if it has ended
  bool lists_last_ended_ = false;
  std::map<std::string, std::string> pod_names_;  // by UID
  // After a restart, a real kubelet learns from the API server that these pods no longer run.
  std::set<std::string> terminated_;
  std::map<std::string, std::pair<int, int>> node_;  // capacity and allocatable, as last reported
  std::vector<std::shared_ptr<PluginConnection>> connections_;
  std::vector<std::thread> readers_;
  RegisterFault fault_;
  int faults_ = 0;  // counts SetRegisterFault
  std::mt19937 random_;
};

// [{"id": "GPU-...", "health": "Healthy", "numa": [0]}]
doc::Value ToJson(const Kubelet::Devices& devices);

}  // namespace ndp::sim
