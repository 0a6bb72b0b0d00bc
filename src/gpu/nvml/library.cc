#include "nvml/library.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <map>
#include <mutex>

#include "nvml/driver_search.h"

namespace ndp::nvml {
namespace {

namespace fs = std::filesystem;

// The inodes of the files that we have opened. If a driver upgrade has replaced a file that is
// still open, dlopen of its path returns the old one.
struct OpenFiles {
  std::mutex mutex;
  std::map<std::string, std::pair<dev_t, ino_t>> by_path;
};

OpenFiles& Opened() {
  static auto* files = new OpenFiles;  // never deleted: workers may use it while the process exits
  return *files;
}

bool ReplacedWhileOpen(const fs::path& file) {
  struct stat now{};
  if (::stat(file.c_str(), &now) != 0) return false;
  OpenFiles& files = Opened();
  const std::lock_guard lock(files.mutex);
  auto [at, fresh] = files.by_path.try_emplace(file.string(), now.st_dev, now.st_ino);
  const bool replaced = !fresh && at->second != std::pair(now.st_dev, now.st_ino);
  at->second = {now.st_dev, now.st_ino};
  return replaced;
}

void* OpenFile(const fs::path& file) {
  constexpr int kFlags = RTLD_NOW | RTLD_LOCAL;
  if (!file.is_absolute() || !ReplacedWhileOpen(file)) return ::dlopen(file.c_str(), kFlags);
  const int fd = ::open(file.c_str(), O_RDONLY | O_CLOEXEC);
  if (fd < 0) return nullptr;
  void* handle = ::dlopen(fmt::format("/proc/self/fd/{}", fd).c_str(), kFlags);
  ::close(fd);
  return handle;
}

}  // namespace

void* ResolveFunction(void* library, const char*& name, const char* fallback) {
  void* address = ::dlsym(library, name);
  if (address == nullptr && fallback != nullptr) {
    address = ::dlsym(library, fallback);
    if (address != nullptr) name = fallback;
  }
  if (address != nullptr && call_observer != nullptr) call_observer->Found(name);
  return address;
}

// Faults store this text, and health/state_file.cc reads the status from it. Do not reword it.
std::string Failure::Message() const {
  if (stalled()) return fmt::format("{}: {}", call, text);
  return fmt::format("{}: {} ({})", call, text, status);
}

bool Failure::of_gpu() const {
  switch (status) {
    case kInvalidArgument:
    case kCorruptedInforom:  // the GPU works without its records of errors
    case kOperatingSystem:   // as if the container has lost its right to the device
    case kVersionMismatch:
    case kNoData:
    case kVgpuEccNotSupported:
    case kArgumentVersionMismatch:
    case kDeprecated:
      return false;
    default:
      return !unsupported() && !no_permission() && !driver_gone();
  }
}

Error Failure::ToError() const { return {Code::kUnavailable, Message()}; }

Result<std::shared_ptr<const Library>> Library::Load(const fs::path& file) {
  void* handle = OpenFile(file);
  if (handle == nullptr) {
    const char* why = ::dlerror();
    return Error(Code::kNotFound,
                 fmt::format("load {}: {}", file.string(), why != nullptr ? why : "failed"));
  }
  std::shared_ptr<const Library> library(new Library(file, handle));
  if (library->init.address == nullptr) {
    return Error(Code::kUnsupported, fmt::format("load {}: it has no nvmlInit", file.string()));
  }
  return library;
}

Library::Library(fs::path file, void* handle)
    : file_(std::move(file)),
      handle_(handle),
      error_string_(reinterpret_cast<const char* (*)(int)>(::dlsym(handle, "nvmlErrorString"))) {}

Library::~Library() { ::dlclose(handle_); }

std::string Library::ErrorText(int status) const {
  const char* text = error_string_ != nullptr ? error_string_(status) : nullptr;
  if (text != nullptr && call_observer != nullptr) call_observer->Explained(status, text);
  return text != nullptr ? text : "error";
}

fs::path FindLibrary(const fs::path& driver_root) {
  std::error_code error;
  const os::HostFs files(fs::canonical(driver_root, error));
  if (error) return kNvmlLibrary;
  const DriverRoot root(files);
  DriverSearch search(root);
  if (const auto found = search.Library(kNvmlLibrary)) return files.Path(*found);
  // The root may be a plain directory, whose links are meant for our own file system.
  for (const std::string& directory : search.LibraryDirectories()) {
    const std::string path = JoinPath(directory, kNvmlLibrary);
    if (root.Resolve(path)) continue;
    if (fs::path real = fs::canonical(files.Path(path), error); !error) return real;
  }
  return kNvmlLibrary;
}

}  // namespace ndp::nvml
