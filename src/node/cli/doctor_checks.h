// The checks of `ndp doctor`, in one file for each subject, and what they all work from.
#pragma once

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "cli/doctor.h"
#include "config/load.h"
#include "doc/value.h"
#include "inventory/machine_state.h"
#include "os/host_fs.h"
#include "report/node_report.h"

namespace ndp::cli {

struct Examination {
  const config::Common& common() const { return loaded.settings.common; }
  const config::Plugin& plugin() const { return loaded.settings.plugin; }
  os::HostFs host() const { return os::HostFs(common().host_root); }
  // On the node, this process does not have the plugin's variables.
  doc::Value PluginSettings() const { return status ? status->settings : config::ToJson(loaded); }

  // Returns whether all is well.
  bool Add(Finding::Level level, std::string what, std::string text, std::string remedy = "") {
    findings.push_back({level, std::move(what), std::move(text), std::move(remedy)});
    return level == Finding::Level::kFine;
  }

  config::Loaded loaded;  // the settings of this process
  std::string config_error;
  std::optional<report::NodeReport> status;  // not set: the plugin does not answer
  std::string status_error;
  config::Deployment deployment = config::Deployment::kNdp;
  std::vector<Finding> findings;
};

// The subject of a need in the plugin's report, and of a check of that file's content.
inline constexpr char kLibcudaCheck[] = "CUDA's library";

// doctor_driver.cc: module, libraries, GPUs and device nodes. kUnknown if the driver does not work.
inventory::Platform CheckDriver(Examination& exam);
// doctor_delivery.cc: the container runtime, and how containers get their GPUs.
void CheckDelivery(Examination& exam, inventory::Platform platform);
// doctor_plugin.cc
void CheckKubelet(Examination& exam);
void CheckConfiguration(Examination& exam);
void CheckPlugin(Examination& exam);

}  // namespace ndp::cli
