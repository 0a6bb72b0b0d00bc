// What a DaemonSet with NVIDIA's device plugin or DRA driver says about itself. The plugin's image
// may be ndp's. Pure.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "doc/value.h"

namespace ndp::kubectl {

// A view of the API server's object, which must outlive it.
class DaemonSet {
 public:
  // `named`: the user says that it is the plugin, so its image and containers may have any names.
  explicit DaemonSet(const doc::Value& object, bool named = false)
      : object_(&object), named_(named) {}

  const doc::Value& object() const { return *object_; }
  const doc::Value& metadata() const { return object_->At("metadata"); }
  const doc::Value& pod() const { return object_->At("spec").At("template").At("spec"); }
  std::string name() const { return metadata().TextAt("name"); }
  std::string name_space() const { return metadata().TextAt("namespace"); }
  std::string Label(std::string_view key) const { return metadata().At("labels").TextAt(key); }
  std::int64_t wanted_pods() const {
    return object_->At("status").At("desiredNumberScheduled").AsInt().value_or(0);
  }

  // These are null if there is none.
  const doc::Value& PluginContainer() const;
  const doc::Value& DraContainer() const { return ContainerThatMentions("gpu-kubelet-plugin"); }
  const doc::Value& ContainerThatRuns(std::string_view program) const;
  // In its command or arguments, which may be a script.
  const doc::Value& ContainerThatMentions(std::string_view program) const;

  // The directory of the node that the container sees at `path`; empty if it is none.
  std::string HostPathOf(const doc::Value& container, std::string_view path) const;

  // The name of the GPU Operator's ClusterPolicy that owns it; empty if there is none.
  std::string ClusterPolicy() const;
  bool IsOfOurChart() const;

 private:
  const doc::Value* object_;
  bool named_;
};

// An error, with what to do, unless exactly one fits. `name_space` and `name` may be empty. A DRA
// driver counts only if no device plugin fits.
Result<DaemonSet> FindOldPlugin(const std::vector<doc::Value>& daemon_sets,
                                std::string_view name_space, std::string_view name);

// Where the plugin's configuration files come from.
struct ConfigSource {
  std::string config_map;  // empty: none
  // The keys of the ConfigMap by the names of the files. Empty: each key is a file of that name.
  std::map<std::string, std::string> keys;
  bool by_label = false;  // config-manager chooses a file
  std::string default_file, fallbacks;
};

struct OldPlugin {
  explicit OldPlugin(DaemonSet its_daemon_set);

  std::string HostPathOf(std::string_view path) const {
    return daemon_set.HostPathOf(daemon_set.PluginContainer(), path);
  }

  DaemonSet daemon_set;
  // Its flags and variables, each by the first variable of the option.
  std::map<std::string, std::string> options;
  std::vector<std::string> other_variables;  // only the names, because a value may be a secret
  ConfigSource config;
  std::vector<std::string> unreadable;  // settings that may change the offer, as sentences
};

}  // namespace ndp::kubectl
