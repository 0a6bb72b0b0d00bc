#include <fmt/format.h>
#include <fmt/ranges.h>
#include <unistd.h>

#include <algorithm>
#include <future>
#include <memory>
#include <thread>

#include "base/text.h"
#include "cli/doctor_checks.h"
#include "config/deployment.h"
#include "driver/platform.h"
#include "health/health_files.h"
#include "health/machine.h"
#include "health/probe.h"
#include "inventory/pci_bus.h"
#include "inventory/scan.h"

namespace ndp::cli {
namespace {

using Level = Finding::Level;

constexpr auto kDriverLimit = std::chrono::seconds(10);

// A call of a broken driver may never return, so nothing waits for the thread.
Result<driver::OneScan> ScanInTime(const config::Common& common) {
  const auto promise = std::make_shared<std::promise<Result<driver::OneScan>>>();
  auto answer = promise->get_future();
  std::thread([promise, common] {
    const auto scan = driver::ScanOnce(common);
    promise->set_value(scan);
    // Keeps the driver open until the process ends, because its shutdown can hang too.
    while (true) pause();
  }).detach();
  if (answer.wait_for(kDriverLimit) == std::future_status::ready) return answer.get();
  return Error(Code::kDeadlineExceeded, "the driver does not answer within 10 seconds");
}

bool CheckModule(Examination& exam) {
  const std::string what = "driver module";
  if (const auto text = exam.host().Read("/proc/driver/nvidia/version"); text.ok()) {
    // "NVRM version: NVIDIA UNIX x86_64 Kernel Module  580.65.06  Wed Jul …"
    const auto words = Split(Split(*text, '\n').front(), ' ');
    const auto version = std::ranges::find_if(words, [](std::string_view word) {
      return word.contains('.') && word.front() >= '0' && word.front() <= '9';
    });
    return exam.Add(Level::kFine, what, version == words.end() ? "loaded" : std::string(*version));
  }
  const inventory::PciBus bus = inventory::ReadPciBus(exam.host());
  if (bus.only_vfio) {
    return exam.Add(Level::kFailure, what, fmt::format("not loaded: {}", inventory::kOnlyVfio),
                    inventory::kOnlyVfioStep);
  }
  const std::size_t gpus = bus.gpus.size() + bus.passed_through.size();
  if (gpus == 0) {
    return exam.Add(Level::kFailure, what, "not loaded, and there is no NVIDIA GPU on the PCI bus",
                    "check that this node has a GPU, and that a virtual machine gets it");
  }
  return exam.Add(Level::kFailure, what, fmt::format("not loaded, but the node has {} GPUs", gpus),
                  "install NVIDIA's driver, or run `modprobe nvidia` and read the kernel log");
}

// Only the plugin knows whether a reset can help.
std::string NextStepFor(const Examination& exam, const inventory::UnreadableGpu& gpu) {
  if (exam.status) {
    const auto known = std::ranges::find(exam.status->gpus, gpu.index, &report::GpuReport::index);
    for (const report::ConditionReport& each : exam.status->conditions) {
      if (known != exam.status->gpus.end() && each.target.gpu == known->uuid &&
          each.remedy == known->remedy && each.remedy > Remedy::kWait) {
        return each.next_step;
      }
    }
  }
  return "look for NVRM messages in the kernel log; drain and reboot the node";
}

void CheckLibrary(Examination& exam, const Result<driver::OneScan>& scan, bool has_module) {
  const std::string what = "driver library";
  if (!scan.ok() && !has_module) return;  // the library cannot work without it
  if (!scan.ok() && scan.error().code() == Code::kDeadlineExceeded) {
    exam.Add(Level::kFailure, what, scan.error().message(),
             "a GPU may hang: see `ndp status`, and look for NVRM messages in the kernel log; "
             "drain and reboot the node");
    return;
  }
  if (!scan.ok()) {
    exam.Add(
        Level::kFailure, what, scan.error().message(),
        config::HowToReachDriver(exam.deployment) + "; after a driver update, reboot the node");
    return;
  }
  exam.Add(Level::kFine, what, scan->driver->library().empty() ? "none" : scan->driver->library());
  const inventory::MachineState& machine = scan->machine;
  for (const inventory::UnreadableGpu& gpu : machine.unreadable) {
    exam.Add(Level::kFailure, fmt::format("GPU {}", gpu.index), "cannot be read: " + gpu.reason,
             NextStepFor(exam, gpu));
  }
  for (const inventory::Gpu& gpu : machine.gpus) {
    const health::Judgement fabric = health::Judge({.sample = {.fabric = gpu.fabric}}, {},
                                                   {.fabric_expected = machine.has_nvswitch});
    if (fabric.bad.empty()) continue;
    exam.Add(Level::kFailure, "fabric", fmt::format("GPU {}: {}", gpu.index, fabric.bad[0].message),
             fabric.bad[0].next_step);
    break;  // usually all GPUs say the same
  }
  const std::size_t known = machine.gpus.size() + machine.unreadable.size();
  if (const std::size_t gpus = machine.gpus.size() + machine.unlisted.size(); gpus > known) {
    exam.Add(Level::kWarning, "GPUs",
             fmt::format("the driver knows {} of {} GPUs on the PCI bus", known, gpus),
             fmt::format("look for NVRM messages about {} in the kernel log",
                         fmt::join(machine.unlisted, ", ")));
  } else {
    exam.Add(Level::kFine, "GPUs", fmt::format("the driver knows {}", known));
  }
}

void CheckNodes(Examination& exam, const inventory::MachineState& machine) {
  const os::HostFs devices = health::DevicesRoot(exam.common());
  const auto nodes = inventory::ReadDeviceNodes(devices);
  std::vector<std::string> missing;
  std::vector<std::string> closed;  // to users other than root
  const auto check = [&](const std::string& node) {
    constexpr unsigned kForAll = 0006;
    if (!nodes.contains(node)) {
      missing.push_back(node);
    } else if (const auto found = devices.Device(node);
               found.ok() && (found->mode & kForAll) != kForAll) {
      closed.push_back(node);
    }
  };
  check("/dev/nvidiactl");
  check("/dev/nvidia-uvm");
  for (const inventory::Gpu& gpu : machine.gpus) std::ranges::for_each(gpu.device_nodes, check);
  const std::string what = "device nodes";
  if (!missing.empty()) {
    exam.Add(Level::kFailure, what, "missing: " + Join(missing, ", "),
             "run `nvidia-smi` and `nvidia-modprobe -u -c=0` on the node, also after each boot");
  } else if (!closed.empty()) {
    exam.Add(Level::kWarning, what, "only for root: " + Join(closed, ", "),
             "set NVreg_DeviceFileMode=0666 for the module nvidia, or run GPU pods as root");
  } else {
    exam.Add(Level::kFine, what,
             fmt::format("{} in {}", nodes.size(), devices.Path("/dev").string()));
  }
}

}  // namespace

inventory::Platform CheckDriver(Examination& exam) {
  using inventory::Platform;
  if (health::HasStalledGpu(exam.loaded.settings)) {
    CheckModule(exam);
    exam.Add(Level::kWarning, "driver library",
             "not checked: a GPU is stalled, and a call for it would block all GPUs",
             "`ndp status` names the GPU and the next step");
    return Platform::kNvml;
  }
  const auto scan = ScanInTime(exam.common());
  const Platform platform = scan.ok() ? scan->machine.platform : Platform::kUnknown;
  const bool has_module =
      scan.ok() && platform != Platform::kNvml
          ? exam.Add(Level::kFine, "driver module",
                     fmt::format("not needed on {}", inventory::PlatformName(platform)))
          : CheckModule(exam);
  CheckLibrary(exam, scan, has_module);
  if (platform == Platform::kNvml) CheckNodes(exam, scan->machine);
  return platform;
}

}  // namespace ndp::cli
