#include "selftest/container.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <link.h>
#include <linux/capability.h>
#include <sched.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstdint>
#include <cstdlib>
#include <functional>
#include <set>
#include <vector>

#include "base/path.h"
#include "base/text.h"
#include "config/load.h"
#include "nvml/driver_root.h"
#include "nvml/driver_search.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "selftest/child.h"
#include "selftest/driver_checks.h"

namespace ndp::selftest {
namespace {

namespace fs = std::filesystem;

// The answer has each library there, and in the directory of Debian's loader too.
constexpr char kAnswerLibraries[] = "/usr/lib64";
constexpr char kOwnProgram[] = "/proc/self/exe";
constexpr char kProgramInContainer[] = "/ndp";
constexpr char kMpsTimeoutStep[] =
    "MPS is probably serving pods with another user ID, and older drivers serve one user ID at a "
    "time. Run the selftest with the runAsUser of those pods, or after they have finished. If no "
    "other pod uses MPS, read the log of the MPS pod";

Status Succeeded(long result, const std::string& what) {
  return result == 0 ? Status() : ErrnoError(errno, what);
}

// NOLINTBEGIN(concurrency-mt-unsafe): the child has one thread.
void SetVariable(const std::string& name, const std::string& value) {
  setenv(name.c_str(), value.c_str(), /*replace=*/1);
}

// Debian's Abseil needs the options of AddressSanitizer, in builds that have it.
void SetVariables(const DeviceAnswer& answer) {
  const auto sanitizer = config::ProcessEnv("ASAN_OPTIONS");
  clearenv();
  if (sanitizer) SetVariable("ASAN_OPTIONS", *sanitizer);
  for (const auto& [name, value] : answer.variables) SetVariable(name, value);
}
// NOLINTEND(concurrency-mt-unsafe)

Status EnterNamespace(const fs::path& root) {
  NDP_TRY(os::MakeDirectory(root));
  NDP_TRY(Succeeded(unshare(CLONE_NEWNS), "make a mount namespace"));
  NDP_TRY(Succeeded(mount(nullptr, "/", nullptr, MS_REC | MS_PRIVATE, nullptr),
                    "make the mounts private"));
  return Succeeded(mount("selftest", root.c_str(), "tmpfs", 0, "mode=0755"), "mount a tmpfs");
}

// Read-only. A device can still be written then, but its owner and mode cannot be changed.
Status Bind(const fs::path& source, const fs::path& root, const std::string& path) {
  const fs::path target = os::HostFs(root).Path(path);
  std::error_code ignored;
  const bool directory = fs::is_directory(source, ignored);
  NDP_TRY(os::MakeDirectory(directory ? target : target.parent_path()));
  if (!directory) os::UniqueFd(open(target.c_str(), O_CREAT | O_RDONLY | O_CLOEXEC, 0644)).Reset();
  const std::string what = "mount " + source.string();
  NDP_TRY(
      Succeeded(mount(source.c_str(), target.c_str(), nullptr, MS_BIND | MS_REC, nullptr), what));
  if (path == "/proc") return {};  // libcuda names its threads there
  // In a user namespace the other flags must stay. Those of statvfs have the same values.
  struct statvfs now{};
  NDP_TRY(Succeeded(statvfs(target.c_str(), &now), what));
  const unsigned long kept = now.f_flag & (ST_NOSUID | ST_NOEXEC);
  const auto remount = [&](unsigned long flags) {
    return mount(nullptr, target.c_str(), nullptr, MS_REMOUNT | MS_BIND | MS_RDONLY | flags,
                 nullptr);
  };
  return remount(kept) == 0 ? Status() : Succeeded(remount(kept | MS_NODEV), what);
}

// What an image would bring: the loader and the libraries of this program, and the rest of glibc.
std::vector<std::string> ImageLibraries() {
  for (const char* name : {"libdl.so.2", "libpthread.so.0", "librt.so.1", "libgcc_s.so.1"}) {
    dlopen(name, RTLD_LAZY);
  }
  std::vector<std::string> files;
  dl_iterate_phdr(
      [](dl_phdr_info* object, std::size_t, void* to) {
        if (object->dlpi_name[0] == '/') {
          static_cast<std::vector<std::string>*>(to)->emplace_back(object->dlpi_name);
        }
        return 0;
      },
      &files);
  return files;
}

// With its privileges, libcuda would create the nodes of all other GPUs. One stays, as in a
// container: without it, root cannot start a program that only its owner may start.
Status DropPrivileges() {
  __user_cap_header_struct header{.version = _LINUX_CAPABILITY_VERSION_3, .pid = 0};
  __user_cap_data_struct before[_LINUX_CAPABILITY_U32S_3] = {};
  NDP_TRY(Succeeded(syscall(SYS_capget, &header, before), "drop privileges"));
  const std::uint32_t kept = before[0].permitted & (1U << CAP_DAC_OVERRIDE);
  __user_cap_data_struct after[_LINUX_CAPABILITY_U32S_3] = {
      {.effective = kept, .permitted = kept, .inheritable = 0}, {}};
  NDP_TRY(Succeeded(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "drop privileges"));
  return Succeeded(syscall(SYS_capset, &header, after), "drop privileges");
}

Status EnterContainer(const SelftestOptions& options, const fs::path& root,
                      const DeviceAnswer& answer) {
  // In the new namespace, the link would begin with the directory of a chroot, such as /host.
  std::error_code ignored;
  const fs::path program = fs::read_symlink(kOwnProgram, ignored);
  NDP_TRY(EnterNamespace(root));
  std::map<std::string, std::string> sources = answer.mounts;
  sources.insert(answer.device_nodes.begin(), answer.device_nodes.end());
  std::set<std::string> directories;
  for (const std::string& file : ImageLibraries()) {
    // The container has no PREFIX/bin for a path such as PREFIX/bin/../lib.
    const std::string path = CleanPath(file);
    sources.emplace(path, file);
    directories.emplace(ParentPath(path));
  }
  for (const char* path : {"/proc", "/dev/null", "/dev/zero", "/dev/urandom"}) {
    sources.emplace(path, path);
  }
  sources.emplace("/sys", os::HostFs(options.common.host_root).Path("/sys"));
  sources.emplace(kProgramInContainer, program);
  for (const auto& [path, source] : sources) NDP_TRY(Bind(source, root, path));
  for (const char* path : {"tmp", "dev/shm"}) NDP_TRY(os::MakeDirectory(root / path));
  NDP_TRY(Succeeded(chroot(root.c_str()), "change the root"));
  NDP_TRY(Succeeded(chdir("/"), "change the root"));

  SetVariables(answer);
  std::string search = kAnswerLibraries;
  for (const std::string& directory : directories) search += ":" + directory;
  SetVariable("LD_LIBRARY_PATH", search);
  return DropPrivileges();
}

Status LinkLibraries(const fs::path& directory, const std::string& uuid,
                     const DeviceAnswer& answer) {
  std::error_code ignored;
  fs::remove_all(directory, ignored);
  NDP_TRY(os::MakeDirectory(directory));
  for (const auto& [path, source] : answer.mounts) {
    if (ParentPath(path) != kAnswerLibraries) continue;
    const fs::path link = directory / BaseName(path);
    NDP_TRY(Succeeded(symlink(source.c_str(), link.c_str()), "create " + link.string()));
  }
  SetVariables(answer);
  SetVariable("LD_LIBRARY_PATH", directory);
  SetVariable("CUDA_VISIBLE_DEVICES", uuid);
  SetVariable("CUDA_MPS_PIPE_DIRECTORY", directory);  // so it finds no MPS daemon of the node
  return {};
}

}  // namespace

Status TryNamespace(const SelftestOptions& options, const fs::path& scratch) {
  NDP_TRY(const doc::Value refusal, AskChild(options.limit, [&] {
            Status made = EnterNamespace(scratch / "root");
            if (made.ok()) made = Succeeded(chroot((scratch / "root").c_str()), "change the root");
            SendValue(made.ok() ? "" : made.error().message());
          }));
  return refusal.Text().empty() ? Status() : Error(Code::kPermissionDenied, refusal.Text());
}

ProgramSetup SetupInContainer(const SelftestOptions& options, const fs::path& scratch,
                              const std::string& uuid, const DeviceAnswer& answer) {
  const auto enter = [=] { return EnterContainer(options, scratch / "root", answer); };
  return {kProgramInContainer, uuid, /*alone=*/true, "in a container", enter, kKernelLogStep};
}

ProgramSetup SetupWithoutNamespace(const fs::path& scratch, const std::string& uuid,
                                   const DeviceAnswer& answer) {
  const auto link = [=] { return LinkLibraries(scratch / "libraries", uuid, answer); };
  return {kOwnProgram, uuid, /*alone=*/true, "without a container", link, kKernelLogStep};
}

ProgramSetup SetupInThisPod(const std::string& uuid, bool has_mig) {
  const auto select_device = [=] {
    // A device that the pod hides from CUDA stays hidden, because it may be that of another pod.
    const bool visible = config::ProcessEnv("CUDA_VISIBLE_DEVICES").value_or(uuid).contains(uuid);
    if (has_mig && visible && !uuid.empty()) SetVariable("CUDA_VISIBLE_DEVICES", uuid);
    return Status();
  };
  const bool uses_mps = config::ProcessEnv("CUDA_MPS_PIPE_DIRECTORY").has_value();
  const char* timeout_step = uses_mps ? kMpsTimeoutStep : kKernelLogStep;
  return {kOwnProgram, uuid, /*alone=*/false, "in this pod", select_device, timeout_step};
}

ProgramSetup SetupOnNode(const SelftestOptions& options, const std::string& uuid) {
  const auto find_cuda = [files = os::HostFs(options.common.driver_root_ctr_path)] {
    const nvml::DriverRoot root(files);
    SetVariables({});
    // Without it, the loader's own search decides.
    if (const auto cuda = nvml::DriverSearch(root).Library("libcuda.so.1")) {
      SetVariable("LD_LIBRARY_PATH", files.Path(*cuda).parent_path());
    }
    return Status();
  };
  return {kOwnProgram, uuid, /*alone=*/false, "without a container", find_cuda, kKernelLogStep};
}

}  // namespace ndp::selftest
