// `ndp-kube find-gpus`: runs on every node, without privileges or a driver. If the node has a GPU,
// it adds the labels that bring the plugin there.
#include <algorithm>
#include <memory>
#include <string_view>
#include <vector>

#include "agent/commands.h"
#include "agent/node_program.h"
#include "agent/presence_labels.h"
#include "base/log.h"
#include "base/text.h"
#include "labels/labels.h"
#include "os/host_fs.h"

namespace ndp::agent {
namespace {

std::vector<std::string_view> LabelsOfHost(const os::HostFs& host) {
  // NVIDIA also makes bridges and audio devices.
  const auto is_gpu = [](const auto& device) { return device.pci_class >> 16 == 0x03; };
  if (std::ranges::any_of(labels::ReadPciDevices(host), is_gpu)) return {kGpuPresent, kPciPresent};
  if (ToLower(host.Read("/sys/devices/soc0/family").value_or("")).starts_with("tegra"))
    return {kGpuPresent};
  return {};
}

class GpuFinder {
 public:
  explicit GpuFinder(const NodeProgram& program)
      : program_(program), presence_(program.loop, program.api) {
    Scan();
    if (labels_.empty())
      log::Info("no NVIDIA GPU found; looking again each minute", {{"gpu", false}});
  }

 private:
  // Nodes without a GPU cost the API server nothing.
  void Scan() {
    labels_ = LabelsOfHost(os::HostFs(program_.settings.common.host_root));
    if (labels_.empty()) {
      next_scan_ = program_.loop.After(std::chrono::minutes(1), [this] { Scan(); });
      return;
    }
    log::Info("NVIDIA GPU found", {{"gpu", true}});
    watch_ = WatchNode(program_.api, program_.settings.cluster.node_name,
                       [this](const doc::Value& node) { presence_.OnNode(node, labels_); });
  }

  const NodeProgram& program_;
  std::vector<std::string_view> labels_;
  PresenceLabels presence_;
  os::EventLoop::Handle next_scan_;
  std::unique_ptr<kube::ApiWatch> watch_;
};

}  // namespace

int RunGpuFinder(const std::string& name, const std::vector<std::string>& args) {
  return RunNodeProgram(config::Program::kGpuFinder, name, args,
                        [](NodeProgram& program) -> Result<std::shared_ptr<void>> {
                          return std::make_shared<GpuFinder>(program);
                        });
}

}  // namespace ndp::agent
