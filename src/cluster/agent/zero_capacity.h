// Lists the resource names of a node with DRA in its status, with the amount 0. The kubelet ignores
// a request for a name that its node lacks, so a pod with nodeName would start without its GPU.
// Loop thread only.
#pragma once

#include <filesystem>
#include <set>
#include <string>

#include "agent/node_program.h"
#include "doc/value.h"
#include "kube/api_client.h"
#include "kube/api_task.h"
#include "os/directory_watcher.h"
#include "os/file_watch.h"

namespace ndp::agent {

class ZeroCapacity {
 public:
  ZeroCapacity(const NodeProgram& program, os::DirectoryWatcher& directories);

  // Call this whenever the Node object has changed, with all of it.
  void OnNode(const doc::Value& node);

 private:
  void ReadNames();
  void Send(kube::ApiClient::Done done);

  kube::ApiClient& api_;
  const std::filesystem::path slices_file_;
  std::set<std::string> names_;
  doc::Value metadata_, capacity_;
  kube::ApiTask task_;
  os::FileWatch watch_;
};

}  // namespace ndp::agent
