// What `ndp service` and the plugin's pod share on a node that has both. Only the service offers
// GPUs there. The pod hands its settings over, and relays the status (docs/reboots.md). The
// option table says what a path of the pod means for the service.
#pragma once

#include <filesystem>
#include <map>
#include <string>

#include "base/result.h"
#include "config/load.h"
#include "instances/instances.h"
#include "store/file.h"

namespace ndp::app {

struct ServicePaths {
  std::filesystem::path plugins;  // the kubelet's directory
  std::filesystem::path directory = plugins / instances::kServiceDirectory;
  std::filesystem::path pid = directory / "pid";
  std::filesystem::path handover = directory / "from-pod";
  std::filesystem::path web = directory / "web";      // the service's status server
  std::filesystem::path agent = directory / "agent";  // the service's --agent-dir
};

// Whether these are the settings of a service that follows a pod.
inline bool IsHandedOver(const config::Settings& settings) {
  return ServicePaths{.plugins = settings.plugin.socket_dir}.handover ==
         settings.common.config_file;
}

// Among the variables if the pod's `auto` has chosen the strategy that they name.
inline constexpr char kStrategyWasAuto[] = "NDP_STRATEGY_WAS_AUTO";

// Among the variables if a file that names no strategy gets `auto`. Each file has its own strategy,
// and the service may use a saved one, so the pod must not set DEVICE_LIST_STRATEGY for this.
inline constexpr char kDefaultsToAuto[] = "NDP_DEFAULTS_TO_AUTO";

struct Handover {
  std::map<std::string, std::string> variables;  // flags too, by the names of their variables
  std::string config;                            // the text of the configuration file
  std::string error;                             // why there is none
  bool operator==(const Handover&) const = default;
};

// The content of from-pod.
std::string HandoverText(const Handover& handover);
inline constexpr char kRepairHandover[] =
    "start the plugin's pod, which writes the file again; if the node has none, remove the file "
    "and restart ndp.service";
// kNotFound: no pod has written one.
Result<Handover> ReadHandover(const ServicePaths& paths);

// The service's copy of the file that an option with Place::kCopied names.
store::File CopyOf(const config::Option& option, const ServicePaths& paths);

}  // namespace ndp::app
