// `ndp cleanup`.
#include "cli/cleanup.h"

#include <fmt/format.h>

#include <cstdio>

#include "base/ids.h"
#include "cdi/options.h"
#include "cli/command.h"
#include "config/settings.h"
#include "dra/state.h"
#include "holders/claim_files.h"
#include "holders/node_holders.h"
#include "instances/instances.h"
#include "instances/socket_name.h"
#include "os/host_fs.h"
#include "os/unix_socket.h"
#include "resources/pod_devices.h"
#include "store/table.h"

namespace ndp::cli {
namespace {

Status RefuseIfHeld(const std::filesystem::path& plugin_directory) {
  NDP_TRY(const resources::PodDevices held,
          holders::ReadPodDevices(plugin_directory)
              .Context("read the kubelet's checkpoint (--force ignores it)"));
  for (const std::string& resource : held.ResourceNames()) {
    for (const auto& [id, pod] : held.Ids(resource)) {
      if (!IsOwnIdForm(id)) continue;
      return Error(
          Code::kUnavailable,
          fmt::format("a pod still uses {} ({}): wait until it has terminated, or use --force", id,
                      resource));
    }
  }
  return {};
}

}  // namespace

Status CleanUp(const CleanupOptions& options, std::vector<std::string>& removed) {
  NDP_TRY(const bool runs, instances::Instances(options.plugin_directory).NdpRuns());
  if (runs) {
    return Error(
        Code::kUnavailable,
        "the plugin is running on this node: uninstall it first, e.g. with `helm uninstall "
        "nvidia-device-plugin --namespace kube-system` or `systemctl stop ndp`");
  }
  if (!options.force) NDP_TRY(RefuseIfHeld(options.plugin_directory));
  auto claims = holders::ReadClaims(options.plugin_directory).value_or({});
  // An adopted claim and its file may be those of NVIDIA's DRA driver.
  std::erase_if(claims, [](const holders::StoredClaim& each) { return each.claim.is_adopted(); });
  for (const auto& [claim, evidence] : claims) {
    if (options.force || evidence == holders::Evidence::kEnded) continue;
    return Error(Code::kUnavailable,
                 fmt::format("the claim {} is still prepared: its pod cannot terminate without the "
                             "plugin. Reinstall the plugin until then, or use --force",
                             claim.Text()));
  }
  const auto remove_if = [&](const std::filesystem::path& directory,
                             const auto& is_ours) -> Status {
    const auto names = os::HostFs(directory).List("/");
    if (!names.ok() && names.error().code() == Code::kNotFound) return {};
    if (!names.ok()) return names.error();
    for (const std::string& name : *names) {
      const std::filesystem::path path = directory / name;
      if (!is_ours(name, path)) continue;
      std::error_code error;
      std::filesystem::remove_all(path, error);
      if (error) return ErrnoError(error.value(), "remove " + path.string());
      removed.push_back(path.string());
    }
    return {};
  };
  NDP_TRY(remove_if(options.cdi_directory, [&](const std::string& name, const auto& path) {
    for (const auto& [claim, evidence] : claims) {
      if (path == holders::ClaimFile(options.cdi_directory, claim.uid)) return true;
    }
    return name.starts_with(cdi::kVendor) && name.ends_with(".json");
  }));
  return remove_if(options.plugin_directory, [](const std::string& name, const auto& path) {
    if (store::IsOurs(name)) return true;
    // A socket that answers belongs to another device plugin.
    return instances::IsPluginSocket(name) && !os::SomebodyListens(os::ConnectUnix(path));
  });
}

int RunCleanup(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(name,
                      "Removes the files that the plugin leaves on a node when it is uninstalled.");
  arguments.Examples({{"ndp cleanup", "remove the files, unless pods still use GPUs"}});
  std::string kubelet_socket;
  AddSocketOption(arguments, kubelet_socket);
  std::string cdi_directory = config::Cdi().spec_dir;
  arguments.OptionOrEnv("--cdi-spec-dir", "CDI_SPEC_DIR", cdi_directory,
                        "directory with the plugin's CDI files");
  bool force = false;
  arguments.Flag("--force", force, "remove the files even if pods still use GPUs");
  if (const auto status = arguments.Parse(args)) return *status;
  if (const Status valid = CheckSocketOption(kubelet_socket); !valid.ok()) {
    return Fail(name, valid.error());
  }
  const std::filesystem::path directory = SocketDirectory(kubelet_socket);
  if (!os::HostFs().Exists(directory.string())) {
    fmt::print(stderr, "warning: {} does not exist; check --kubelet-socket\n", directory.string());
  }
  std::vector<std::string> removed;
  const Status done = CleanUp(
      {.plugin_directory = directory, .cdi_directory = cdi_directory, .force = force}, removed);
  for (const std::string& path : removed) fmt::print("removed {}\n", path);
  if (!done.ok()) return Fail(name, done.error());
  if (removed.empty()) {
    fmt::print("nothing to remove in {} or {}\n", directory.string(), cdi_directory);
  }
  return kOk;
}

}  // namespace ndp::cli
