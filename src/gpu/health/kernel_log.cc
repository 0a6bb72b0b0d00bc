#include "health/kernel_log.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <tuple>
#include <utility>

#include "base/result.h"
#include "os/file_observer.h"

namespace ndp::health {
namespace {

constexpr std::size_t kMaxRecordBytes = 8192;  // the kernel refuses a read that is too small
constexpr int kMaxReadsAtOnce = 20'000;        // a flood must not stop the loop
constexpr std::ptrdiff_t kMaxFaultsOfDevice = 128;

// Records with the same key are one LoggedFault.
auto KeyOfLogged(const LoggedFault& f) {
  return std::tie(f.pci_bus_id, f.code, f.gpu_instance, f.compute_instance, f.earlier,
                  f.asks_for_reset);
}

}  // namespace

void KernelLog::Read(const std::filesystem::path& file) {
  if (!fd_) {
    struct stat info{};
    file_ = file;
    fd_.Reset(open(file.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC | O_NOCTTY));
    if (!fd_ || fstat(fd_.get(), &info) != 0) {
      return Close(ErrnoError(errno, file.native()).message());
    }
    if (S_ISFIFO(info.st_mode) || (S_ISCHR(info.st_mode) && info.st_rdev == makedev(1, 11))) {
      watch_ = loop_.Watch(fd_.get(), os::EventLoop::Ready::kRead, [this] {
        if (Drain()) changed_();
      });
    } else if (!S_ISREG(info.st_mode)) {  // nodes that are containers often link it to the console
      return Close(file.string() + " is another device");
    }
    error_.clear();
  }
  Drain();
}

void KernelLog::Close(std::string why) {
  watch_.Cancel();
  fd_.Reset();
  partial_.clear();
  faults_.clear();
  caught_up_ = false;
  error_ = std::move(why);
}

bool KernelLog::Drain() {
  bool changed = false;
  std::array<char, kMaxRecordBytes> buffer{};
  for (int i = 0; i < kMaxReadsAtOnce; ++i) {
    const ssize_t got = read(fd_.get(), buffer.data(), buffer.size());
    // EPIPE: records were overwritten, and the next read has the oldest one that is left.
    if (got < 0 && (errno == EPIPE || errno == EINTR)) continue;
    if ((got < 0 && errno == EAGAIN) || (got == 0 && !watch_)) {
      caught_up_ = true;
      break;
    }
    if (got <= 0) {
      Close(got == 0 ? "it has ended" : ErrnoError(errno, "read").message());
      return true;
    }
    partial_.append(buffer.data(), static_cast<std::size_t>(got));
    std::size_t start = 0;
    for (std::size_t end = 0; (end = partial_.find('\n', start)) != std::string::npos;
         start = end + 1) {
      const std::string_view line = std::string_view(partial_).substr(start, end - start);
      const auto record = ParseKernelRecord(line);
      if (record) os::ObserveFile(os::FileAccess::kLine, file_.native(), line);
      if (record && Add(*record)) changed = true;
    }
    partial_ = partial_.substr(start, kMaxRecordBytes);
  }
  return changed;
}

bool KernelLog::Add(const KernelRecord& record) {
  if (record.kind == KernelRecord::Kind::kModuleLoaded) {  // which resets all devices
    faults_.clear();
    return true;
  }
  const auto position = positions_.find(record.pci_bus_id);
  if (position != positions_.end() && record.sequence <= position->second) return false;
  const LoggedFault fault{record, clock_.Now(), !caught_up_};
  const auto same = std::ranges::find(faults_, KeyOfLogged(fault), KeyOfLogged);
  if (same != faults_.end()) {
    same->sequence = record.sequence;
    same->time = record.time;
    return false;
  }
  const auto waiting = std::ranges::count(faults_, record.pci_bus_id, &LoggedFault::pci_bus_id);
  if (waiting >= kMaxFaultsOfDevice) return false;
  faults_.push_back(fault);
  return true;
}

std::vector<LoggedFault> KernelLog::Take(const std::function<bool(const LoggedFault&)>& wanted) {
  std::vector<LoggedFault> taken;
  std::erase_if(faults_, [&](const LoggedFault& fault) {
    if (!wanted(fault)) return false;
    std::uint64_t& position = positions_[fault.pci_bus_id];
    position = std::max(position, fault.sequence);
    taken.push_back(fault);
    return true;
  });
  return taken;
}

void KernelLog::MarkEarlier(const std::function<bool(const LoggedFault&)>& wanted) {
  for (LoggedFault& fault : std::exchange(faults_, {})) {
    fault.earlier |= wanted(fault);
    // Otherwise a repeated XID would fill the list. The later fault stays, because a reset may have
    // come between the two.
    const auto same = std::ranges::find(faults_, KeyOfLogged(fault), KeyOfLogged);
    if (same == faults_.end()) {
      faults_.push_back(std::move(fault));
    } else {
      *same = std::move(fault);
    }
  }
}

}  // namespace ndp::health
