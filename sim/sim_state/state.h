// The state of one simulated machine. `ndp-sim` and every client of the simulated
// libnvidia-ml.so.1 map the same file into memory: ndp-sim changes the `Machine`, clients read it
// and write about themselves into `Clients`.
//
// Every process may be killed at any moment. Locks are the kernel's and end with their process.
#pragma once

#include <algorithm>
#include <array>
#include <atomic>
#include <cstdint>
#include <filesystem>
#include <memory>
#include <string_view>
#include <type_traits>
#include <vector>

#include "base/result.h"
#include "os/unique_fd.h"
#include "sim_state/cuda_faults.h"
#include "sim_state/functions.h"

namespace ndp::sim {

inline constexpr std::uint64_t kMagic = 0x414D'4953'5044'4E;  // "NDPSIMA": the layout's version
inline constexpr unsigned kMaxGpus = 32;
inline constexpr unsigned kMaxLinks = 18;
inline constexpr unsigned kMaxMigDevices = 8;  // of one GPU
inline constexpr unsigned kMaxMigProfiles = 18;
inline constexpr unsigned kMaxRules = 128;
inline constexpr unsigned kMaxEvents = 4096;  // a slower client loses the oldest
inline constexpr unsigned kMaxClients = 128;
inline constexpr unsigned kMaxProcesses = 512;
inline constexpr unsigned kNoInstance = 0xFFFFFFFF;

enum class Platform { kNvml, kTegra, kWsl, kNone };
enum class GpuState { kOk, kLost, kResetRequired, kHung, kTimesOut };

struct PciAddress {
  unsigned domain = 0, bus = 0, device = 0;
  bool operator==(const PciAddress&) const = default;
};

enum LinkEnd : int { kLinkToGpu = 0, kLinkToSwitch = 2, kUnconnected = 254, kNoLink = 255 };

struct Link {
  int end = kNoLink;
  PciAddress remote;
  unsigned remote_pci_id = 0;
};

struct MigProfile {
  char name[24] = {};   // as nvidia-smi shows it: 1g.10gb+me
  unsigned number = 0;  // NVML's number of the profile
  unsigned id = 0;      // NVML's id
  unsigned slices = 0;  // compute slices
  unsigned memory_slices = 0;
  unsigned instances = 0;  // how many fit on a GPU
  unsigned multiprocessors = 0, copy_engines = 0;
  unsigned decoders = 0, encoders = 0, jpeg_engines = 0, ofa_engines = 0;
  unsigned memory_mib = 0;
};

// What MIG can do on a GPU.
struct MigTable {
  unsigned max_devices = 0, memory_slices = 0;
  unsigned count = 0;  // 0: no MIG
  MigProfile profiles[kMaxMigProfiles];
};

// A MIG device is a compute instance in a GPU instance. Its place in the layout is its MIG index.
struct MigDevice {
  bool used = false;
  bool bare = false;     // not a device, but a GPU instance without compute instances
  unsigned profile = 0;  // of the GPU instance: a place in MigModel::profiles
  unsigned gpu_instance = 0, compute_instance = 0;  // ids
  unsigned memory_start = 0;                        // first memory slice of the GPU instance
  unsigned slice_start = 0, slices = 0;             // compute slices within the GPU instance
  char uuid[48] = {};

  bool exists() const { return used || bare; }
};
using MigLayout = std::array<MigDevice, kMaxMigDevices>;

struct Gpu {
  bool known = false;    // false: the machine never had this GPU
  bool present = false;  // false: taken out
  GpuState state = GpuState::kOk;
  char uuid[48] = {};
  char name[96] = {};
  PciAddress pci;
  unsigned pci_id = 0, pci_subsystem_id = 0;
  int numa_node = -1;
  unsigned port_lanes = 0;  // of the PCIe port above it; 0: sysfs shows none
  bool on_pci_bus = true;   // false: as an Orin, whose NVML tells little more than its name
  unsigned addressing_mode = 0;
  unsigned compute_major = 0, compute_minor = 0;
  unsigned brand = 0, architecture = 0;
  std::uint64_t memory_mib = 0;
  std::uint64_t reserved_kib = 0;  // by the driver

  // When the GPU is initialised (monotonic clock). Without persistence mode the driver shuts it
  // down when its last client closes.
  std::int64_t ready_ns = 0;
  static constexpr std::int64_t kShutDown = -1;

  MigTable mig_table;
  unsigned mig_idle_mib = 0;  // what each slice of a GPU instance takes without any process
  bool mig_mode = false, mig_pending = false;
  bool mig_monitor = true;  // whether clients may see the whole GPU while it is in MIG mode
  MigLayout mig;
  // A client has set MIG up, so a boot undoes it. What `ndp-sim mig` sets stays, as on a node with
  // a service that restores it.
  bool mig_by_client = false;

  // It had GPU instances when the fabric manager was ready, and joins after the last one.
  bool fabric_suspended = false;
  unsigned fabric_clique = 0;
  char fabric_cluster[16] = {};

  CudaFaults cuda_faults;

  // What `ndp-sim set` sets. -1: the driver answers NOT_SUPPORTED.
  using Number = std::int64_t;
  Number recovery_action = 0;
  Number remap_pending = 0, remap_failure = 0;
  Number retired_pending = -1;
  Number cores = -1;
  Number memory_load = 0, encoder_load = 0, decoder_load = 0;  // percent
  Number sm_clock = -1, memory_clock = -1, memory_temperature = -1, energy = -1;
  Number max_sm_clock = -1, max_memory_clock = -1, fan = -1;
  Number idle_sm_clock = -1;                          // -1: it keeps sm_clock while it is idle
  Number power_limit = -1, max_power_limit = -1;      // watts
  Number min_power_limit = -1;                        // -1: a quarter of the maximum
  Number bmc_power_limit = -1;                        // -1: there is none
  Number power_violation = 0, thermal_violation = 0;  // nanoseconds
  Number load = 0, memory_used_mib = 0, power = 60;   // percent, MiB, watts
  Number gpm = 0;
  // What GPM counts, in hundredths of a percent.
  Number sm_activity = -1;  // -1: as much as the load
  Number tensor_activity = 0, memory_activity = 0;
  Number pcie_sent = 0;  // MiB/s
  // With a period, the GPU has its load and activity only at the start of each one.
  Number burst_ms = 0, burst_period_ms = 0;
  Number nvlinks_down = 0, fabric_health = 0, clock_reasons = 0, unrepairable = 0;
  Number pcie_lanes = 16, pcie_replay_rate = 0;
  Number pcie_generation = 0;  // 0: the highest that the GPU has
  Number sram_threshold = 0, display = 0;
  Number vgpu_license = -1;  // -1: it is not a vGPU
  Number temperature = 34, shutdown_temperature = -1;
  Number ecc_errors = 0;  // uncorrected, since the GPU was initialised
  Number compute_mode = 0;
  Number cuda_fault = 0;  // of its kernels
  static constexpr Number kCudaFlipsBit = 1, kCudaHangs = 2, kCudaCrashes = 3,
                          kCudaDoesNotStart = 4;
  Number passed_through = 0;
  Number confidential = 0, confidential_ready = 0;  // an ordinary GPU is not ready either
  static constexpr Number kConfidentialOn = 1, kProtectedPcie = 2;
  Number hides_mig_profiles = 0;
  Number persistenced_socket = 1;  // 0: clients cannot ask nvidia-persistenced to let go
  Number instances_open = 0;       // monitoring has the GPU instances open
  Number fabric_state = 0;         // 0 not supported, 1 not started, 2 in progress, 3 completed
  Number fabric_status = 0;
  Number persistence_mode = 1;
  Number init_ms = 0;          // how long its initialisation takes
  Number timeout_ms = 45'000;  // of each call in the state kTimesOut
  Number event_types = 0;      // 0: events are not supported

  // The driver reports the load of its last sample. Times are those of the wall clock.
  std::uint64_t sample_period_us = 0;  // 0: a new load shows at once
  std::uint64_t load_since_us = 0;
  Number earlier_load = 0;  // of the last sample before that time
  // GPM's counters: each metric times microseconds.
  struct Work {
    double engine = 0, sm = 0, tensor = 0, memory = 0, pcie_sent = 0;
  };
  Work earlier_work;  // until that time

  std::uint64_t LastSampleAt(std::uint64_t now_us) const {
    return sample_period_us == 0 ? now_us : now_us - now_us % sample_period_us;
  }
  // How long the GPU works between two times.
  std::uint64_t WorkingUs(std::uint64_t from_us, std::uint64_t to_us) const {
    const auto until = [this](std::uint64_t time_us) {
      if (burst_period_ms <= 0) return time_us;
      const auto period = static_cast<std::uint64_t>(burst_period_ms) * 1000;
      const auto burst =
          static_cast<std::uint64_t>(std::clamp<Number>(burst_ms, 0, burst_period_ms)) * 1000;
      return time_us / period * burst + std::min(time_us % period, burst);
    };
    return until(std::max(from_us, to_us)) - until(from_us);
  }
  // Each sample covers the time since the previous one.
  std::uint64_t sample_length_us() const {
    return sample_period_us != 0 ? sample_period_us : 200'000;
  }
  Number LoadOfSample(std::uint64_t at_us) const {
    if (at_us < load_since_us) return earlier_load;
    if (load < 0) return load;
    const std::uint64_t length = sample_length_us();
    return load * static_cast<Number>(WorkingUs(at_us - length, at_us)) /
           static_cast<Number>(length);
  }
  Number SampledLoadAt(std::uint64_t now_us) const {
    return LoadOfSample(sample_period_us == 0 ? std::max(now_us, load_since_us)
                                              : LastSampleAt(now_us));
  }
  Work WorkAt(std::uint64_t now_us) const {
    const auto time = static_cast<double>(WorkingUs(load_since_us, now_us));
    const auto times = [time](Number rate) {
      return time * static_cast<double>(std::max<Number>(rate, 0));
    };
    return {.engine = earlier_work.engine + times(load),
            .sm = earlier_work.sm + (sm_activity < 0 ? times(load) : times(sm_activity) / 100),
            .tensor = earlier_work.tensor + times(tensor_activity) / 100,
            .memory = earlier_work.memory + times(memory_activity) / 100,
            .pcie_sent = earlier_work.pcie_sent + times(pcie_sent)};
  }
  void BeforeLoadChanges(std::uint64_t now_us) {
    earlier_work = WorkAt(now_us);
    earlier_load = SampledLoadAt(now_us);
    load_since_us = now_us;
  }
  bool has_idle_clock() const { return idle_sm_clock >= 0 && load <= 0 && memory_used_mib <= 0; }
  bool has_mig() const { return mig_table.count != 0; }
  bool has_instances() const { return std::ranges::any_of(mig, &MigDevice::exists); }
  Number fabric_state_now() const {
    return fabric_state == 3 && fabric_suspended && has_instances() ? 2 : fabric_state;
  }
  std::uint64_t reserved_bytes() const { return reserved_kib << 10U; }
  Number idle_mib() const {
    Number slices = 0;
    for (const MigDevice& each : mig) {
      const auto first = std::ranges::find_if(mig, [&](const MigDevice& other) {
        return other.exists() && other.gpu_instance == each.gpu_instance;
      });
      if (first != mig.end() && &*first == &each) slices += mig_table.profiles[each.profile].slices;
    }
    return slices * mig_idle_mib;
  }
  std::uint64_t used_bytes() const {
    return std::min(static_cast<std::uint64_t>(std::max(memory_used_mib, idle_mib())) << 20U,
                    (memory_mib << 20U) - reserved_bytes());
  }
};

// A program that uses a GPU. Only NVML's answers know it.
struct GpuProcess {
  enum Kind : unsigned { kCompute = 1, kGraphics = 2, kMpsClient = 4 };
  unsigned pid = 0;  // 0: the entry is free
  unsigned slot = 0, gpu_instance = kNoInstance;
  unsigned kinds = kCompute;
  int memory_mib = 0;  // -1: not available
  unsigned load = 0;
  unsigned earlier_load = 0;
  std::uint64_t load_since_us = 0;  // by the wall clock
};

struct Event {
  std::uint64_t type = 0, data = 0;
  unsigned slot = 0;
  unsigned gpu_instance = kNoInstance, compute_instance = kNoInstance;
};

// A fault of one function or all, on one GPU or all (-1).
struct Rule {
  enum class Kind { kLatency, kError, kHang, kMissing };
  Kind kind = Kind::kError;
  int function = -1;
  int slot = -1;
  int error = 0;
  std::int64_t latency_ns = 0;
  std::int64_t until_ns = 0;  // monotonic clock; 0: until cleared
};

struct Machine {
  std::uint64_t magic = kMagic;
  std::atomic<std::uint32_t> sequence{0};  // odd while the machine is being changed
  std::atomic<std::uint32_t> changes{0};   // a futex

  char profile[64] = {};
  char boot_id[40] = {};
  Platform platform = Platform::kNvml;
  char driver_root[64] = {};  // "run/nvidia/driver"; empty: the machine's root
  bool gke = false;           // the driver has the directories of GKE's installer
  bool usr_local = false;     // the driver is in /usr/local/nvidia, with links to it
  bool nvlink_disabled = false;
  bool driver_installed = true;
  bool driver_loaded = true;
  unsigned driver_loads = 1;           // a session ends when the driver is loaded again
  int gone_status = kDriverNotLoaded;  // what a session returns when the driver is gone
  char driver_version[32] = {};
  int cuda_version = 0;  // 12080: 12.8
  unsigned imex_channels = 0;
  unsigned mig_changes = 0;

  unsigned gpu_count = 0;
  unsigned order[kMaxGpus] = {};  // slots of the GPUs that are present, by index
  Gpu gpus[kMaxGpus];             // by slot, which is also the minor number
  Link links[kMaxGpus][kMaxLinks];
  std::uint8_t common_ancestor[kMaxGpus][kMaxGpus] = {};  // NVML's topology levels

  std::array<GpuProcess, kMaxProcesses> processes;

  unsigned call_us[kFunctions.size()] = {};  // how long each function takes without a fault
  unsigned rule_count = 0;
  Rule rules[kMaxRules];
  std::uint64_t event_count = 0;  // of all time; event n is at n % kMaxEvents
  Event events[kMaxEvents];

  void Send(const Event& event) { events[event_count++ % kMaxEvents] = event; }
};

// A process that has NVML initialised.
struct Client {
  std::atomic<unsigned> pid{0};
  std::atomic<unsigned> references{0};  // calls of nvmlInit less those of nvmlShutdown
  std::atomic<unsigned> event_sets{0};
  char command[16] = {};
};

struct Clients {
  std::atomic<std::uint64_t> calls[kFunctions.size()] = {};
  // A call that times out holds the kernel's locks, and later calls for all GPUs wait in line.
  std::atomic<std::int64_t> locked_until_ns{0};  // monotonic clock
  std::atomic<std::uint64_t> timeouts{0};
  Client sessions[kMaxClients + 1];  // the last one: processes that cannot write the file
};

struct alignas(4096) StateFileContent {
  Machine machine;
  alignas(4096) Clients clients;
};

// Where the state file is, below the machine's root.
inline constexpr char kStatePath[] = ".ndp-sim/state";
// A hard link to it, for a container that has only the /sys of the machine.
inline constexpr char kStateInSys[] = "sys/kernel/ndp-sim";

class StateFile {
 public:
  // If the file cannot be written, the machine can still be followed. What the process writes about
  // itself then stays private.
  static Result<std::shared_ptr<StateFile>> Open(const std::filesystem::path& path);
  ~StateFile();
  StateFile(const StateFile&) = delete;
  StateFile& operator=(const StateFile&) = delete;

  // For single fields. Read gives fields that belong together.
  const Machine& machine() const { return content_->machine; }
  Clients& clients() { return content_->clients; }
  std::filesystem::path root() const { return path_.parent_path().parent_path(); }

  // Returns `read(machine)` for a moment in which no process changes the machine.
  template <typename F>
  auto Read(F&& read) const {
    const auto& sequence = machine().sequence;
    for (int attempt = 0;; ++attempt) {
      const std::uint32_t before = sequence.load(std::memory_order_acquire);
      auto value = read(machine());
      std::atomic_thread_fence(std::memory_order_acquire);
      const bool still = before % 2 == 0 && sequence.load(std::memory_order_relaxed) == before;
      // The number stays odd if a process was killed while it changed the machine.
      if (still || attempt == kMaxAttempts) return value;
      Pause();
    }
  }

  // Runs `change(machine)` while no other process changes it, and wakes all that wait for changes.
  // `change` returns nothing or a Status; if that is an error, it has changed nothing.
  template <typename F>
  Status Write(F&& change) {
    NDP_TRY(const os::UniqueFd lock, LockForWrite());
    Machine& machine = content_->machine;
    machine.sequence.fetch_or(1);
    std::atomic_thread_fence(std::memory_order_release);
    Status status;
    if constexpr (std::is_void_v<std::invoke_result_t<F, Machine&>>) {
      change(machine);
    } else {
      status = change(machine);
    }
    machine.sequence.fetch_add(1);
    WakeAll();
    return status;
  }

  // To wait for a change: read the number, look at the machine, then wait until the number differs.
  std::uint32_t Changes() const { return machine().changes.load(std::memory_order_acquire); }
  // May return early.
  void WaitForChange(std::uint32_t seen, std::int64_t timeout_ns) const;

  // A client's session lasts as long as its lock.
  struct Session {
    os::UniqueFd lock;
    Client* client = nullptr;
  };
  Result<Session> OpenSession();
  std::vector<const Client*> Sessions() const;

 private:
  static constexpr int kMaxAttempts = 1000;

  StateFile(std::filesystem::path path, StateFileContent* content, bool writable)
      : path_(std::move(path)), content_(content), writable_(writable) {}
  static void Pause();
  Result<os::UniqueFd> LockForWrite() const;
  void WakeAll();

  std::filesystem::path path_;
  StateFileContent* content_;
  bool writable_;
};

// Waits until no other process has the file or directory locked.
Result<os::UniqueFd> LockFile(const std::filesystem::path& path);

std::int64_t MonotonicNs();
std::uint64_t WallClockUs();

// Copies the text into a field, cut to fit.
template <std::size_t N>
void SetText(char (&field)[N], std::string_view text) {
  field[text.copy(field, N - 1)] = '\0';
}

}  // namespace ndp::sim
