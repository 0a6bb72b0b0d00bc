#include "agent/zero_capacity.h"

#include <utility>

#include "agent/node_labeler.h"
#include "os/host_fs.h"
#include "report/dra_files.h"

namespace ndp::agent {

ZeroCapacity::ZeroCapacity(const NodeProgram& program, os::DirectoryWatcher& directories)
    : api_(program.api),
      slices_file_(std::filesystem::absolute(program.settings.cluster.agent_dir) /
                   report::DraSlices::kFile),
      task_(program.loop, "pods that skip the scheduler can start without their GPUs",
            [this](kube::ApiClient::Done done) { Send(std::move(done)); }),
      watch_(program.loop, directories, slices_file_, [this] { ReadNames(); }) {
  ReadNames();
}

void ZeroCapacity::OnNode(const doc::Value& node) {
  metadata_ = node.At("metadata");
  capacity_ = node.At("status").At("capacity");
  task_.Start();
}

void ZeroCapacity::ReadNames() {
  names_.clear();
  const auto text = os::HostFs().Read(slices_file_.string(), report::kMaxDraFileSize);
  const auto slices = text.ok() ? report::ParseDraFile<report::DraSlices>(*text) : text.error();
  if (!slices.ok() || !slices->wanted) return;  // the publisher of the slices reports errors
  names_.insert("nvidia.com/gpu");              // before kubelet 1.36, devices have no such name
  for (const doc::Value& device : slices->devices) {
    const std::string name = device.At("attributes").At("resourceName").TextAt("string");
    if (!name.empty()) names_.insert(name);
  }
  task_.Start();
}

void ZeroCapacity::Send(kube::ApiClient::Done done) {
  doc::Value missing = doc::Value::Map();
  for (const std::string& name : names_) {
    if (capacity_.Find(name) == nullptr) missing.Set(name, "0");
  }
  if (metadata_.is_null() || missing.entries().empty()) return done({.status = 304});
  // It fails if the node has changed, so it never replaces the amount of a device plugin.
  kube::ApiRequest patch = NodeMetadataPatch(metadata_, doc::Value::Map());
  patch.path += "/status";
  patch.body.Set("status", doc::MapOf({{"capacity", missing}, {"allocatable", missing}}));
  api_.Send(patch, [done = std::move(done)](kube::ApiResponse answer) mutable {
    if (answer.status == 409) answer = {.status = 304};  // OnNode tries again
    done(std::move(answer));
  });
}

}  // namespace ndp::agent
