#include "sim_nvml/library.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cinttypes>
#include <cstdio>
#include <ctime>
#include <filesystem>
#include <fstream>

#include "sim_state/pod_state.h"

// Not declared by any header of libstdc++: frees what it keeps for exceptions without memory.
namespace __gnu_cxx {
void __freeres();  // NOLINT(bugprone-reserved-identifier,readability-identifier-naming)
}

namespace ndp::sim {
namespace {

constexpr std::int64_t kForever = std::int64_t{3600} * 1'000'000'000;
constexpr std::uintptr_t kHandleMark = 0x4E56;
constexpr unsigned kNoAttach = 2;  // a flag of nvmlInitWithFlags

std::once_flag once;
Library* the_library = nullptr;

// At dlclose and at exit. A call that is still waiting at exit goes on using the library.
__attribute__((destructor)) void Unload() {
  if (the_library != nullptr && the_library->waiting()) return;
  delete the_library;
  the_library = nullptr;
  __gnu_cxx::__freeres();
}

// The file that this code was loaded from. dladdr only knows the name that it was opened by, which
// may be relative or /proc/self/fd/N.
std::string OwnPath() {
  const auto here = reinterpret_cast<std::uintptr_t>(&OwnPath);
  std::ifstream maps("/proc/self/maps");
  for (std::string line; std::getline(maps, line);) {
    std::uintptr_t from = 0;
    std::uintptr_t to = 0;
    int name = 0;
    if (std::sscanf(line.c_str(), "%" SCNxPTR "-%" SCNxPTR " %*s %*s %*s %*s %n", &from, &to,
                    &name) == 2 &&
        from <= here && here < to) {
      line = line.substr(static_cast<std::size_t>(name));
      return line.substr(0, line.find(" (deleted)"));  // the file was replaced since
    }
  }
  return {};
}

// The state file is in the machine's root, and the library somewhere below that. In a container the
// machine's root can be /.
std::shared_ptr<StateFile> FindState(const std::filesystem::path& library,
                                     std::filesystem::path& directory) {
  for (directory = library.parent_path();; directory = directory.parent_path()) {
    if (auto state = StateFile::Open(directory / kStatePath); state.ok()) return *std::move(state);
    if (!directory.has_relative_path()) return FindStateInPod();
  }
}

// In a pod of examples/simulator, as in a real one, a client sees the GPUs whose nodes it has.
bool IsVisible(const std::filesystem::path& root, unsigned slot) {
  return root != "/" || access((root / kStatePath).c_str(), F_OK) == 0 ||
         access(("/dev/nvidia" + std::to_string(slot)).c_str(), F_OK) == 0;
}

// The real library keeps these nodes open, so /proc shows its clients as users of the GPUs. Only
// the paths are held: on a machine with GPUs, to open the nodes would reach the real driver.
std::vector<os::UniqueFd> HoldNodes(const std::filesystem::path& root, const Machine& machine,
                                    const View& view) {
  const std::string prefix = root / (machine.gke ? "" : machine.driver_root) / "dev/nvidia";
  std::vector<os::UniqueFd> nodes;
  nodes.reserve(view.slots.size() + 2);
  nodes.emplace_back(open((prefix + "ctl").c_str(), O_PATH | O_CLOEXEC));
  nodes.emplace_back(open((prefix + "-uvm").c_str(), O_PATH | O_CLOEXEC));
  for (const unsigned slot : view.slots) {
    nodes.emplace_back(open((prefix + std::to_string(slot)).c_str(), O_PATH | O_CLOEXEC));
  }
  return nodes;
}

// When the real library asks the kernel for a function's answer.
enum class Asks { kAlways, kNever, kOnce, kUnlessFirstFailed };

Asks WhenItAsks(unsigned function) {
  switch (function) {
    case FunctionId("nvmlDeviceGetIndex"):
    case FunctionId("nvmlDeviceGetMinorNumber"):
    case FunctionId("nvmlDeviceGetArchitecture"):
    case FunctionId("nvmlDeviceGetCudaComputeCapability"):
      return Asks::kNever;
    case FunctionId("nvmlDeviceGetUUID"):
    case FunctionId("nvmlDeviceGetName"):
    case FunctionId("nvmlDeviceGetPciInfo_v3"):
      return Asks::kOnce;
    case FunctionId("nvmlDeviceGetTemperature"):
      return Asks::kUnlessFirstFailed;
    default:
      return Asks::kAlways;
  }
}

}  // namespace

Handle ToHandle(HandleKind kind, std::size_t index, std::size_t mig) {
  // NOLINTNEXTLINE(performance-no-int-to-ptr): clients never use what it points to
  return reinterpret_cast<Handle>(kHandleMark << 16U | kind << 12U | index << 4U | mig);
}

Library& Library::Get() {
  std::call_once(once, [] { the_library = new Library; });
  return *the_library;
}

Library::Library() : path_(OwnPath()) {}

Return Library::Init(unsigned function, unsigned flags) {
  {
    const std::lock_guard lock(mutex_);
    // Another machine may have been made in the same directory.
    if (references_ == 0) state_ = FindState(path_, root_);
    if (state_ == nullptr) return kDriverNotLoaded;
  }
  Count(function);
  if (const Return fault = PlayFaults(function, -1)) return fault;
  AwaitLocks(state()->clients().locked_until_ns);
  if (const Return status = OpenSession(flags)) return status;
  if (std::shared_ptr<const View> view; GetView(&view) == kSuccess) {
    for (const unsigned slot : view->slots) StartGpu(slot);
  }
  return kSuccess;
}

Return Library::OpenSession(unsigned flags) {
  const std::lock_guard lock(mutex_);
  const bool attach = (flags & kNoAttach) == 0;
  const std::string file = std::filesystem::path(path_).filename();
  auto view = std::make_shared<View>();
  const Return status = state_->Read([&](const Machine& machine) {
    *view = {.driver_loads = machine.driver_loads, .slots = {}, .mig = {}};
    if (!machine.driver_loaded) return kDriverNotLoaded;
    // A mount in a container may have a name without the version.
    if (file != "libnvidia-ml.so.1" &&
        file != std::string("libnvidia-ml.so.") + machine.driver_version) {
      return kVersionMismatch;
    }
    // Which error a real driver returns then is not known.
    if (machine.gpu_count == 0 && (flags & abi::kInitNoGpus) == 0) return kNotFound;
    for (unsigned i = 0; attach && i < machine.gpu_count; ++i) {
      if (!IsVisible(root_, machine.order[i])) continue;
      view->slots.push_back(machine.order[i]);
      view->mig.push_back(machine.gpus[machine.order[i]].mig);
    }
    return kSuccess;
  });
  if (status != kSuccess) return status;
  if (references_ == 0 && attach) {
    const auto open = [&]() -> ndp::Status {
      NDP_TRY(session_, state_->OpenSession());
      return {};
    };
    const bool alone = state_->Sessions().empty();
    if (!open().ok()) return kDriverNotLoaded;
    // The driver shut GPUs down when their last client closed, or was killed.
    if (alone) {
      (void)state_->Write([](Machine& machine) {
        for (Gpu& gpu : machine.gpus) {
          if (gpu.persistence_mode != 0) continue;
          if (gpu.ecc_errors > 0) gpu.ecc_errors = 0;
          gpu.ready_ns = Gpu::kShutDown;
        }
      });
    }
  }
  if (references_ == 0) {
    nodes_ = HoldNodes(root_, state_->machine(), *view);
    view_ = std::move(view);
  }
  ++references_;
  if (session_.client != nullptr) session_.client->references = references_;
  return kSuccess;
}

Return Library::Shutdown() {
  const std::lock_guard lock(mutex_);
  if (references_ == 0) return kUninitialized;
  --references_;
  if (session_.client != nullptr) session_.client->references = references_;
  if (references_ > 0) return kSuccess;
  for (auto& [handle, set] : event_sets_) set->freed = true;
  event_sets_.clear();
  view_.reset();
  session_ = {};
  nodes_.clear();
  return kSuccess;
}

Return Library::Begin(unsigned function, Handle handle, unsigned kinds, Target* target) {
  Count(function);
  if (const Return status = GetView(&target->view)) return status;
  const View& view = *target->view;
  const auto value = reinterpret_cast<std::uintptr_t>(handle);
  const auto kind = static_cast<unsigned>(value >> 12U & 0xFU);
  target->index = static_cast<unsigned>(value >> 4U & 0xFFU);
  bool found = value >> 16U == kHandleMark && (kind & kinds) != 0 &&
               target->index < view.slots.size() &&
               (kind == kGpuInstance || (value & 0xFU) < kMaxMigDevices);
  if (found) {
    target->slot = view.slots[target->index];
    if (kind == kGpuInstance) {
      for (const MigDevice& each : view.mig[target->index]) {
        if (each.exists() && each.gpu_instance == (value & 0xFU)) target->mig = &each;
      }
      found = target->mig != nullptr;
    } else if (kind != kGpu) {
      target->mig = &view.mig[target->index][value & 0xFU];
      found = target->mig->used;
    }
  }
  if (found) {
    if (const Return status = AskGpu(function, *target)) return status;
    target->gpu = state()->Read([&](const Machine& machine) { return machine.gpus[target->slot]; });
  } else if (const Return fault = PlayFaults(function, -1)) {
    return fault;
  } else if (kinds != 0) {
    return kInvalidArgument;
  }
  // The driver may have gone while the call was waiting.
  std::shared_ptr<const View> now;
  return GetView(&now);
}

Return Library::AskGpu(unsigned function, const Target& target) const {
  const Asks asks = WhenItAsks(function);
  SessionMemory& memory = *target.view->memory;
  const std::optional<Return> first = memory.Find(function, target.index);
  const bool keeps = asks == Asks::kOnce || asks == Asks::kUnlessFirstFailed;
  if (keeps && first.value_or(kSuccess) != kSuccess) return *first;
  Return status = PlayFaults(function, static_cast<int>(target.slot));
  const bool is_known = asks == Asks::kNever || (asks == Asks::kOnce && first);
  if (status == kSuccess && !is_known) status = AwaitGpu(target.slot);
  if (keeps) memory.KeepFirst(function, target.index, status);
  return status;
}

void Library::Count(unsigned function) {
  if (const auto state = this->state()) state->clients().calls[function].fetch_add(1);
}

Return Library::PlayFaults(unsigned function, int slot, bool with_latency) const {
  struct Faults {
    std::int64_t hang_ns = 0, latency_ns = 0;
    int error = kSuccess;
  };
  const std::shared_ptr<StateFile> state = this->state();
  if (state == nullptr) return kSuccess;
  for (;;) {
    const std::uint32_t seen = state->Changes();
    const auto faults = state->Read([&](const Machine& machine) {
      Faults found{.latency_ns = std::int64_t{1000} * machine.call_us[function]};
      const std::int64_t now = MonotonicNs();
      for (const Rule& rule : std::span(machine.rules, std::min(machine.rule_count, kMaxRules))) {
        if (rule.function >= 0 && rule.function != static_cast<int>(function)) continue;
        if (rule.slot >= 0 && rule.slot != slot) continue;
        if (rule.until_ns != 0 && rule.until_ns <= now) continue;
        if (rule.kind == Rule::Kind::kHang) {
          found.hang_ns = rule.until_ns == 0 ? kForever : rule.until_ns - now;
        } else if (rule.kind == Rule::Kind::kLatency) {
          found.latency_ns += rule.latency_ns;
        } else {
          found.error = rule.kind == Rule::Kind::kMissing ? kFunctionNotFound : rule.error;
        }
      }
      return found;
    });
    if (faults.hang_ns == 0) {
      if (with_latency && faults.latency_ns > 0) {
        const std::int64_t end = MonotonicNs() + faults.latency_ns;
        while (MonotonicNs() < end) Wait(*state, state->Changes(), end - MonotonicNs());
      }
      return static_cast<Return>(faults.error);
    }
    Wait(*state, seen, faults.hang_ns);
  }
}

Return Library::GetView(std::shared_ptr<const View>* view) const {
  const std::lock_guard lock(mutex_);
  if (view_ == nullptr) return kUninitialized;
  const Machine& machine = state_->machine();
  if (!machine.driver_loaded) return static_cast<Return>(machine.gone_status);
  if (machine.driver_loads != view_->driver_loads) return kUninitialized;
  *view = view_;
  return kSuccess;
}

void Library::ShowLayout(std::size_t index, const MigLayout& layout) {
  const std::lock_guard lock(mutex_);
  if (view_ == nullptr || index >= view_->mig.size()) return;
  auto view = std::make_shared<View>(*view_);
  view->mig[index] = layout;
  view_ = std::move(view);
}

void Library::AwaitLocks(std::int64_t until_ns) const {
  const std::shared_ptr<StateFile> state = this->state();
  while (MonotonicNs() < until_ns) {
    const std::uint32_t seen = state->Changes();
    if (std::ranges::count(state->machine().gpus, GpuState::kTimesOut, &Gpu::state) == 0) {
      state->clients().locked_until_ns = 0;
      return;
    }
    Wait(*state, seen, until_ns - MonotonicNs());
  }
}

Return Library::AwaitGpu(unsigned slot) const {
  const std::shared_ptr<StateFile> state = this->state();
  const Gpu& gpu = state->machine().gpus[slot];
  std::atomic<std::int64_t>& locked_until = state->clients().locked_until_ns;
  const bool times_out = gpu.present && gpu.state == GpuState::kTimesOut;
  std::int64_t end = locked_until;
  for (std::int64_t before = end; times_out;) {
    end = std::max(before, MonotonicNs()) + gpu.timeout_ms * 1'000'000;
    if (locked_until.compare_exchange_weak(before, end)) break;
  }
  AwaitLocks(end);
  if (times_out && gpu.state == GpuState::kTimesOut) {
    ++state->clients().timeouts;
    return kUnknown;
  }
  for (;;) {
    const std::uint32_t seen = state->Changes();
    if (!gpu.present || gpu.state == GpuState::kLost) return kGpuIsLost;
    if (gpu.state != GpuState::kHung) {
      return gpu.state == GpuState::kResetRequired ? kResetRequired : kSuccess;
    }
    Wait(*state, seen, kForever);
  }
}

Return Library::OpenGpu(const View& view, std::size_t index, Handle* device) const {
  constexpr unsigned kLookup = FunctionId("nvmlDeviceGetHandleByIndex_v2");
  const auto gpu = static_cast<unsigned>(index);
  if (!view.memory->Find(kLookup, gpu)) {
    const Return status = AwaitGpu(view.slots[index]);
    // A GPU that needs a reset can still be opened.
    view.memory->KeepFirst(kLookup, gpu, status == kResetRequired ? kSuccess : status);
  }
  const Return first = view.memory->Find(kLookup, gpu).value_or(kSuccess);
  return first != kSuccess ? first : Set(device, ToHandle(kGpu, index));
}

void Library::StartGpu(unsigned slot) const {
  const std::shared_ptr<StateFile> state = this->state();
  const Gpu& gpu = state->machine().gpus[slot];
  if (gpu.ready_ns == Gpu::kShutDown) {
    (void)state->Write([slot](Machine& machine) {
      Gpu& mine = machine.gpus[slot];
      if (mine.ready_ns != Gpu::kShutDown) return;
      // The driver initialises one GPU after the other.
      std::int64_t begin = MonotonicNs();
      for (const Gpu& other : machine.gpus) begin = std::max(begin, other.ready_ns);
      mine.ready_ns = begin + mine.init_ms * 1'000'000;
    });
  }
  while (gpu.ready_ns > MonotonicNs()) {
    Wait(*state, state->Changes(), gpu.ready_ns - MonotonicNs());
  }
}

void Library::Wait(const StateFile& state, std::uint32_t seen, std::int64_t timeout_ns) const {
  ++waiting_;
  state.WaitForChange(seen, timeout_ns);
  --waiting_;
}

std::shared_ptr<StateFile> Library::state() const {
  const std::lock_guard lock(mutex_);
  return state_;
}

Handle Library::AddEventSet() {
  const std::lock_guard lock(mutex_);
  auto set = std::make_shared<EventSet>();
  const Handle handle = set.get();
  event_sets_[handle] = std::move(set);
  if (session_.client != nullptr) ++session_.client->event_sets;
  return handle;
}

std::shared_ptr<EventSet> Library::FindEventSet(Handle handle) const {
  const std::lock_guard lock(mutex_);
  const auto found = event_sets_.find(handle);
  return found == event_sets_.end() ? nullptr : found->second;
}

bool Library::RemoveEventSet(Handle handle) {
  const std::lock_guard lock(mutex_);
  const auto found = event_sets_.find(handle);
  if (found == event_sets_.end()) return false;
  found->second->freed = true;
  event_sets_.erase(found);
  if (session_.client != nullptr) --session_.client->event_sets;
  return true;
}

}  // namespace ndp::sim
