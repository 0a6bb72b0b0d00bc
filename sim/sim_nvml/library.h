// The simulated library within one client process. Any thread.
#pragma once

#include <atomic>
#include <filesystem>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <vector>

#include "nvml/abi.h"
#include "os/unique_fd.h"
#include "sim_nvml/session_memory.h"
#include "sim_state/mig.h"
#include "sim_state/state.h"

namespace ndp::sim {

namespace abi = nvml::abi;

using Handle = void*;
enum HandleKind : unsigned { kGpu = 1, kMig = 2, kGpuInstance = 4, kComputeInstance = 8 };
// `index` is the GPU's. `mig` is a MIG index, or the id of a GPU instance.
Handle ToHandle(HandleKind kind, std::size_t index, std::size_t mig = 0);

// What a session shows: GPUs as they were at nvmlInit, and MIG devices as they were last looked up.
struct View {
  unsigned driver_loads = 0;
  std::vector<unsigned> slots;  // by index
  std::vector<MigLayout> mig;   // by index
  std::shared_ptr<SessionMemory> memory = std::make_shared<SessionMemory>();
};

// What a call is about.
struct Target {
  std::shared_ptr<const View> view;
  unsigned index = 0, slot = 0;
  Gpu gpu;
  const MigDevice* mig = nullptr;  // null if the handle is a GPU's

  const MigLayout& layout() const { return view->mig[index]; }
  Handle ToMig(HandleKind kind, const MigDevice& device) const {
    if (kind == kGpuInstance) return ToHandle(kind, index, device.gpu_instance);
    return ToHandle(kind, index, static_cast<std::size_t>(&device - layout().data()));
  }
};

// A handle of a MIG device stands for the IDs of its instances. This sets `target.mig` to the
// device that has them now, and fails if there is none.
Return FollowInstanceIds(Target& target);
// Each lookup shows what other clients have changed.
void LookUpInstances(Target& target);
// The target must be a MIG device.
abi::Memory MemoryOfInstance(const Target& target);

struct EventSet {
  struct Registration {
    unsigned slot = 0, index = 0;
    std::uint64_t types = 0;
    std::uint64_t since = 0;  // earlier events are lost
  };
  std::mutex mutex;
  std::atomic<bool> freed{false};
  std::uint64_t next = 0;  // number of the next event to look at
  std::vector<Registration> registrations;
};

class Library {
 public:
  static Library& Get();
  Library(const Library&) = delete;
  Library& operator=(const Library&) = delete;

  Return Init(unsigned function, unsigned flags);
  Return Shutdown();

  // What each function begins with: counts the call, plays the function's faults and finds what the
  // handle stands for. `kinds`: what the function accepts; 0: it takes no handle.
  Return Begin(unsigned function, Handle handle, unsigned kinds, Target* target);
  void Count(unsigned function);
  // Waits while the function hangs, sleeps for its latency, and returns its error.
  Return PlayFaults(unsigned function, int slot, bool with_latency = true) const;
  // Why the session has ended, if it has.
  Return GetView(std::shared_ptr<const View>* view) const;
  // The session has changed the MIG devices of this GPU itself, or has looked them up.
  void ShowLayout(std::size_t index, const MigLayout& layout);
  // Waits for the kernel's locks, and while the GPU hangs. Returns what is wrong with it then.
  Return AwaitGpu(unsigned slot) const;
  // The handle of the GPU at this index.
  Return OpenGpu(const View& view, std::size_t index, Handle* device) const;
  void Wait(const StateFile& state, std::uint32_t seen, std::int64_t timeout_ns) const;
  bool waiting() const { return waiting_ != 0; }
  std::shared_ptr<StateFile> state() const;

  Handle AddEventSet();
  std::shared_ptr<EventSet> FindEventSet(Handle handle) const;
  bool RemoveEventSet(Handle handle);

 private:
  Library();
  Return OpenSession(unsigned flags);
  // Initialises the GPU if the driver had shut it down.
  void StartGpu(unsigned slot) const;
  // Returns early if no GPU times out any more.
  void AwaitLocks(std::int64_t until_ns) const;
  // Plays the faults of the function and of the GPU, unless the session has the answer.
  Return AskGpu(unsigned function, const Target& target) const;

  const std::string path_;  // of this library's file

  mutable std::mutex mutex_;
  // All below: with mutex_.
  std::shared_ptr<StateFile> state_;
  std::shared_ptr<const View> view_;  // null: no session
  StateFile::Session session_;
  std::filesystem::path root_;  // of the machine
  std::vector<os::UniqueFd> nodes_;
  unsigned references_ = 0;
  std::map<Handle, std::shared_ptr<EventSet>> event_sets_;

  mutable std::atomic<int> waiting_{0};
};

// The number of a function. An unknown name does not compile.
consteval unsigned FunctionId(std::string_view name) {
  const int id = FindFunction(name);
  if (id < 0) throw "not in kFunctions";
  return static_cast<unsigned>(id);
}

template <typename T, typename V>
Return Set(T* out, V value) {
  if (out == nullptr) return kInvalidArgument;
  *out = static_cast<T>(value);
  return kSuccess;
}

inline Return CopyText(std::string_view text, char* out, unsigned length) {
  if (out == nullptr) return kInvalidArgument;
  if (length <= text.size()) return kInsufficientSize;
  out[text.copy(out, length)] = '\0';
  return kSuccess;
}

}  // namespace ndp::sim

// Marks what the library exports.
#define NVML_API extern "C" __attribute__((visibility("default")))

// The first line of a function. The second form is for functions that take a handle.
#define NVML_BEGIN() NVML_BEGIN_ON(nullptr, 0)
#define NVML_BEGIN_ON(handle, kinds)                                                            \
  Target target;                                                                                \
  if (const Return status = Library::Get().Begin(FunctionId(__func__), handle, kinds, &target)) \
  return status
