#include "maintenance/node_tools.h"

#include <fmt/format.h>
#include <linux/capability.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>

#include "base/log.h"
#include "base/one_line.h"
#include "base/text.h"
#include "config/deployment.h"
#include "driver/roots.h"
#include "maintenance/gpu_programs.h"
#include "maintenance/monitors.h"
#include "nvml/dl_driver.h"
#include "os/file.h"

namespace ndp::maintenance {
namespace {

// Counts from before the session opens until it has closed, because both can hang.
class CountedSession {
 public:
  explicit CountedSession(std::shared_ptr<std::atomic<int>> count) : count_(std::move(count)) {
    ++*count_;
  }
  CountedSession(const CountedSession&) = delete;
  CountedSession& operator=(const CountedSession&) = delete;
  ~CountedSession() {
    driver.reset();
    --*count_;
  }

  std::shared_ptr<nvml::Driver> driver;

 private:
  std::shared_ptr<std::atomic<int>> count_;
};

Result<unsigned> CapabilityMajor(const os::HostFs& host, const os::HostFs& devices) {
  const std::string drivers = host.Read("/proc/devices").value_or("");
  for (const std::string_view line : Split(drivers, '\n')) {
    if (!line.ends_with(" nvidia-caps")) continue;
    if (const auto number = ParseUnsigned(Split(Trim(line), ' ')[0])) {
      return static_cast<unsigned>(*number);
    }
  }
  NDP_TRY(const os::DeviceNode config, devices.Device("/dev/nvidia-caps/nvidia-cap1"));
  return config.major;
}

// As nvidia-modprobe does. Some versions of runc and systemd know a device only by this link, and
// `systemctl daemon-reload` takes other devices from running pods. The node works without it.
void LinkByNumber(const os::HostFs& devices, const std::string& node, dev_t number) {
  if (!devices.IsDirectory("/dev/char")) return;
  const auto link = devices.Path(fmt::format("/dev/char/{}:{}", major(number), minor(number)));
  const auto target = std::filesystem::path(node).lexically_relative("/dev/char");
  std::error_code error;
  if (std::filesystem::read_symlink(link, error) == target) return;
  std::filesystem::remove(link, error);
  if (!error) std::filesystem::create_symlink(target, link, error);
  if (!error) return;
  log::Warning("cannot link a device node", {{"link", link.string()}, {"why", error.message()}});
}

// Whether the program is in the answer of NvidiaSmi::Processes.
bool Computes(const GpuProgram& program, const std::vector<std::string>& processes) {
  return std::ranges::any_of(
      processes, [&](const std::string& each) { return each.starts_with(program.pid + ","); });
}

// The rest of the error if nvidia-smi says that the GPU is in use.
std::string HowToFree(const NodeTools::Place& place, const std::vector<std::string>& processes) {
  const auto programs = FindGpuPrograms(place.common, place.device_nodes);
  Openers others{.programs = programs.value_or(GpuPrograms())};
  std::string causes;
  std::vector<std::string> advice;
  const std::string turn_off = fmt::format(
      "run `nvidia-smi -i {0} -pm 0` on the node, and after the reset `nvidia-smi -i {0} -pm 1`",
      place.pci_bus_id);
  if (std::erase_if(others.programs, std::mem_fn(&GpuProgram::is_persistence_daemon)) > 0) {
    causes += "; nvidia-persistenced has not closed the GPU";
    advice.push_back(turn_off);
  }
  if (!processes.empty()) causes += "; stop these processes: " + OneLine(Join(processes, "; "));
  std::erase_if(others.programs, [&](const GpuProgram& each) { return Computes(each, processes); });
  const std::string stop = others.HowToStop(place.node_name, place.pauses_monitors);
  if (!others.empty()) {
    causes += "; " + others.Text();
    advice.push_back(stop);
  }
  if (causes.empty() && programs) {
    causes =
        "; no process has the GPU open, and some virtual machines need a reboot instead of a reset";
    advice.emplace_back("unload nvidia_drm if that kernel module is loaded");
  } else if (causes.empty()) {
    advice.push_back(
        fmt::format("stop GPU monitoring such as dcgm-exporter: {}; also unload nvidia_drm", stop));
    advice.push_back("if nvidia-persistenced runs, " + turn_off);
  }
  return advice.empty() ? causes : causes.append(kBeforeAdvice).append(Join(advice, "; "));
}

// `seen`: whether ndp can see the node's processes.
void DescribeOpeners(const NodeTools::Place& place, const Openers& openers, bool seen,
                     ResetPlan& plan) {
  if (place.pauses_monitors && std::ranges::none_of(openers.programs, &GpuProgram::RunsOnHost)) {
    std::string wait = "wait up to two minutes for it to stop, and let it return after the reset";
    if (!openers.empty()) wait += "; " + openers.Text();
    if (!seen) wait += "; ndp cannot see the node's processes";
    // Before the driver is closed.
    plan.steps.insert(plan.steps.begin() + 1, {PauseText(), wait});
  } else if (!openers.empty()) {
    plan.obstacles.push_back(openers.Text() + "; " +
                             openers.HowToStop(place.node_name, place.pauses_monitors));
  } else if (!seen) {
    plan.steps.emplace_back(
        "fail if monitoring has the GPU open; ndp cannot see the node's processes");
  }
}

}  // namespace

Result<NvidiaSmi> NodeTools::FindSmi() const {
  return NvidiaSmi::Find(place_.common.driver_root_ctr_path, place_.pci_bus_id, place_.deployment,
                         place_.lock_fd);
}

void NodeTools::Describe(const std::vector<std::string>& users,
                         const std::vector<std::string>& monitors, ResetPlan& plan) const {
  if (const auto idle = MpsServers{place_.common.driver_root_ctr_path, place_.mps_pipe}.FindIdle();
      !idle.ok()) {
    plan.obstacles.push_back(idle.error().message());
  } else if (!idle->empty()) {
    plan.steps.push_back("stop the idle MPS server: " + Join(*idle, ", "));
  }
  const auto smi = FindSmi();
  if (!smi.ok()) return plan.obstacles.push_back(smi.error().message());
  const Result<bool> persistence = smi->HasPersistence();
  if (!persistence.ok()) plan.obstacles.push_back(persistence.error().message());
  const std::vector<std::string> processes = smi->Processes();
  for (const std::string& process : processes) {
    plan.obstacles.push_back("a process uses the GPU: " + process);
  }
  const auto programs = FindGpuPrograms(place_.common, place_.device_nodes);
  Openers openers{.pods = monitors};
  for (const GpuProgram& program : programs.value_or(GpuPrograms())) {
    const auto runs_it = [&](const std::string& pod) { return program.IsInPod(pod); };
    if (Computes(program, processes) || std::ranges::any_of(users, runs_it)) continue;
    if (!program.is_persistence_daemon()) {
      openers.programs.push_back(program);
    } else if (!persistence.value_or(false)) {
      plan.obstacles.push_back("a program has the GPU open: " + program.Text());
    }
  }
  DescribeOpeners(place_, openers, programs.has_value(), plan);
  if (persistence.value_or(false)) plan.steps.emplace_back("turn persistence mode off");
  plan.steps.push_back("run " + smi->ResetCommand());
  if (persistence.value_or(false)) plan.steps.emplace_back("turn persistence mode on again");
}

Result<std::shared_ptr<nvml::Driver>> NodeTools::OpenDriver() {
  const auto session = std::make_shared<CountedSession>(place_.sessions);
  nvml::DlLoader loader(place_.common.driver_root_ctr_path);
  loader.ReadMigSetups(true);
  auto opened = loader.Open();
  // In the result of a job, kUnavailable means that another program has the GPU open.
  if (!opened.ok()) return Error(Code::kInternal, opened.error().message());
  session->driver = *std::move(opened);
  return std::shared_ptr<nvml::Driver>(session, session->driver.get());
}

Result<ResetRecord> NodeTools::ReadRecord() {
  NDP_TRY(ResetRecords records, place_.file.Read());
  return records[place_.uuid];
}

Status NodeTools::ChangeRecord(const std::function<Status(ResetRecord&)>& change) {
  return place_.file.Change(place_.uuid, change, ResetFile::kLockPatience);
}

Result<bool> NodeTools::HasPersistence() {
  NDP_TRY(const NvidiaSmi smi, FindSmi());
  return smi.HasPersistence();
}

Status NodeTools::SetPersistence(bool on) {
  NDP_TRY(const NvidiaSmi smi, FindSmi());
  return smi.SetPersistence(on);
}

Status NodeTools::ResetGpu() {
  NDP_TRY(const NvidiaSmi smi, FindSmi());
  Status result = smi.Reset(resets_once_);
  if (result.ok() || result.error().code() != Code::kUnavailable) return result;
  const auto processes = resets_once_ ? std::vector<std::string>() : smi.Processes();
  return Error(Code::kUnavailable, result.error().message() + HowToFree(place_, processes));
}

Status NodeTools::EndIdleMps() {
  return MpsServers{place_.common.driver_root_ctr_path, place_.mps_pipe}.EndIdle();
}

std::string PrivilegeWarning(config::Deployment deployment) {
  // For MIG, charts add CAP_SYS_ADMIN to containers that are not privileged.
  constexpr unsigned kPrivileged = CAP_TO_MASK(CAP_SYS_ADMIN) | CAP_TO_MASK(CAP_SYS_RAWIO);
  __user_cap_header_struct header{.version = _LINUX_CAPABILITY_VERSION_3, .pid = 0};
  __user_cap_data_struct own[_LINUX_CAPABILITY_U32S_3]{};
  if (syscall(SYS_capget, &header, own) != 0 || (own[0].effective & kPrivileged) == kPrivileged)
    return "";
  return "the reset will probably fail for lack of privileges; " +
         config::HowToMakePrivileged(deployment);
}

Status CreateCapabilityNode(const config::Common& common, const std::string& path) {
  const os::HostFs devices = driver::DevicesRoot(common);
  NDP_TRY(const unsigned kind, CapabilityMajor(os::HostFs(common.host_root), devices));
  const auto number = ParseUnsigned(path.substr(path.find_last_not_of("0123456789") + 1));
  NDP_CHECK(number.has_value());
  const std::filesystem::path file = devices.Path(path);
  NDP_TRY(os::MakeDirectory(file.parent_path()));
  constexpr mode_t kMode = 0444;  // the driver's default
  const dev_t device = makedev(kind, static_cast<unsigned>(*number));
  const bool made = mknod(file.c_str(), S_IFCHR | kMode, device) == 0;
  if (!made && errno != EEXIST) return ErrnoError(errno, "create " + file.string());
  LinkByNumber(devices, path, device);
  if (!made) return {};
  // The umask may have cut the mode.
  return chmod(file.c_str(), kMode) == 0 ? Status() : ErrnoError(errno, "chmod " + file.string());
}

}  // namespace ndp::maintenance
