// The failed pods of the plugin's DaemonSet. A kubelet that shuts down rejects each new pod, and a
// DaemonSet with maxSurge replaces it at once. Its controller then deletes them ever more slowly,
// and does not roll out meanwhile. Pure.
#pragma once

#include <cstddef>
#include <map>
#include <set>
#include <string>
#include <utility>

#include "doc/value.h"

namespace ndp::kubectl {

class DeadPods {
 public:
  // Ignores all other pods.
  void Add(const doc::Value& pod);

  bool empty() const { return groups_.empty(); }
  // With the commands that delete them. `width`: of the terminal, or 0.
  std::string Text(std::size_t width) const;
  doc::Value ToJson() const;

 private:
  using Group = std::pair<std::string, std::string>;  // the namespace, and a selector or nothing
  std::string CommandFor(const Group& group) const;

  std::map<Group, std::set<std::string>> groups_;
};

}  // namespace ndp::kubectl
