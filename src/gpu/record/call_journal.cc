// Writes the NVML calls of this process to the journal.
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <filesystem>
#include <map>
#include <optional>

#include "base/mutex.h"
#include "base/path.h"
#include "base/text.h"
#include "record/arguments.h"
#include "record/journal.h"
#include "record/recording.h"

namespace ndp::record {
namespace {

// The real library opens a device of the kernel's driver. The simulated one holds only its path,
// which needs no driver.
bool HasDriverOpen() {
  constexpr unsigned kNvidiaMajor = 195;
  std::error_code error;
  for (std::filesystem::directory_iterator fd("/proc/self/fd", error), end; !error && fd != end;
       fd.increment(error)) {
    struct stat info{};
    if (stat(fd->path().c_str(), &info) != 0 || !S_ISCHR(info.st_mode)) continue;
    const int number = static_cast<int>(ParseUnsigned(fd->path().filename().native()).value_or(0));
    if ((fcntl(number, F_GETFL) & O_PATH) != 0) continue;
    std::error_code closed;
    const std::string file = std::filesystem::read_symlink(fd->path(), closed);
    // WSL and Tegra have drivers of their own.
    if (major(info.st_rdev) == kNvidiaMajor || file == "/dev/dxg" || file == "/dev/nvmap") {
      return true;
    }
  }
  return false;
}

// FNV-1a. Never 0, which is the null handle.
std::uint32_t NameOfOrigin(std::string_view origin) {
  std::uint32_t hash = 2166136261U;
  for (const unsigned char byte : origin) hash = (hash ^ byte) * 16777619U;
  return hash == 0 ? 1 : hash;
}

class CallJournal final : public nvml::CallObserver {
 public:
  void Found(const char* function) override {
    AppendToJournal(doc::MapOf({{"function", function}}));
  }

  void Explained(int status, std::string_view text) override {
    AppendToJournal(doc::MapOf({{"error", status}, {"text", text}}));
  }

  void Before(const char* function, nvml::Signature signature, const nvml::Words& words) override {
    const Arguments arguments(signature, words);
    const Texts inputs = WithSampledGpu(
        function,
        arguments.Inputs([this](std::uintptr_t handle, auto) { return Name(handle, ""); }));
    AppendToJournal(doc::MapOf({{"call", function},
                                {"in", ToList(inputs)},
                                {"thread", syscall(SYS_gettid)},
                                {"at", JournalMicros()}}));
    running.emplace(arguments, CallKey(function, inputs), JournalMicros());
  }

  void After(int status) override {
    if (!running) return;
    const auto& [arguments, key, start] = *running;
    const std::int64_t micros = JournalMicros() - start;
    const Texts outputs =
        arguments.Outputs(status == 0, [this, &call = key](std::uintptr_t handle, auto place) {
          return Name(handle, place.empty() ? "" : std::string(call).append(place));
        });
    AppendToJournal(doc::MapOf({{"status", status},
                                {"out", ToList(outputs)},
                                {"thread", syscall(SYS_gettid)},
                                {"us", micros}}));
    if (status != 0) return;
    if (key.starts_with("nvmlInit")) CountSessions(1);
    if (key == "nvmlShutdown") CountSessions(-1);
    if (key.starts_with("nvmlDeviceGetCount") && HasDriverOpen()) {
      AppendToJournal(doc::MapOf({{"hardware", true}}));
    }
  }

 private:
  // A handle is named after the call that first returned it, so all processes give it one name.
  std::uint32_t Name(std::uintptr_t handle, const std::string& origin) {
    const MutexLock lock(mutex_);
    const auto known = by_address_.find(handle);
    const std::uint32_t name = known == by_address_.end() ? 0 : known->second;
    if (origin.empty() || handle == 0) return name;
    const auto first = by_origin_.emplace(origin, name != 0 ? name : NameOfOrigin(origin)).first;
    return by_address_[handle] = first->second;
  }

  // The next session may use the same addresses for other things.
  void CountSessions(int change) {
    const MutexLock lock(mutex_);
    sessions_ += change;
    if (sessions_ == 0) by_address_.clear();
  }

  // The arguments, key and start of this thread's call.
  static inline thread_local std::optional<std::tuple<Arguments, std::string, std::int64_t>>
      running;
  Mutex mutex_;
  std::map<std::uintptr_t, std::uint32_t> by_address_ NDP_GUARDED_BY(mutex_);
  std::map<std::string, std::uint32_t> by_origin_ NDP_GUARDED_BY(mutex_);
  int sessions_ NDP_GUARDED_BY(mutex_) = 0;
};

}  // namespace

void ObserveCalls() { nvml::call_observer = new CallJournal; }

}  // namespace ndp::record
