#include "cdi/generate.h"

#include <fmt/format.h>

#include "base/path.h"
#include "cdi/hook_program.h"
#include "config/resolve.h"
#include "driver/platform.h"
#include "driver/roots.h"
#include "os/host_fs.h"

namespace ndp::cdi {

Result<Built> GenerateSpec(GenerateOptions options) {
  CdiOptions& cdi = options.cdi;
  if (!IsValidName(cdi.vendor, /*of_device=*/false) ||
      !IsValidName(cdi.gpu_class, /*of_device=*/false)) {
    return Error(Code::kInvalidArgument,
                 fmt::format("CDI does not allow the kind \"{}/{}\"", cdi.vendor, cdi.gpu_class));
  }
  if (options.driver_root.empty()) options.driver_root = cdi.driver_root;
  cdi.explicit_host_paths = CleanPath(options.driver_root) != CleanPath(cdi.driver_root);
  cdi.disabled_hooks = {options.disabled_hooks.begin(), options.disabled_hooks.end()};
  cdi.all_device = !options.no_all_device;
  cdi.environment = ProcessEnvironment();
  const os::HostFs driver_root(options.driver_root);
  const os::HostFs host(options.host_root);
  cdi.dev_root = cdi.dev_root.empty() ? driver::DefaultDevRoot(cdi.driver_root, driver_root)
                                      : config::DevRootOf(cdi.dev_root);
  NDP_TRY(const driver::OneScan scan, driver::ScanOnce({.driver_root_ctr_path = options.driver_root,
                                                        .host_root = options.host_root}));
  const inventory::MachineState& machine = scan.machine;
  const nvml::DriverRoot node(CleanPath(cdi.driver_root) == "/" ? driver_root : host);
  DisableUnknownHooks(HookProgramReader().Read(node, cdi.hook_path), cdi);
  Built built = Build(cdi, machine, driver_root, host);
  // It is normal that a GPU in MIG mode has entries only for its MIG devices.
  for (const inventory::Gpu& gpu : machine.gpus) {
    if (gpu.mig_enabled()) built.troubles.erase(gpu.uuid);
  }
  for (const inventory::UnreadableGpu& gpu : machine.unreadable) {
    built.warnings.push_back(fmt::format("GPU {} is left out: {}", gpu.index, gpu.reason));
  }
  return built;
}

}  // namespace ndp::cdi
