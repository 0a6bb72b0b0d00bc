// The shell commands in the steps of `kubectl ndp migrate`. Pure.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "kubectl/migrate/migrate.h"
#include "report/advice.h"

namespace ndp::kubectl {

using report::ShellWord;

// Of NVIDIA's chart for the device plugin, and of ours.
inline constexpr std::string_view kChartName = "nvidia-device-plugin";
inline constexpr std::string_view kNameLabel = "app.kubernetes.io/name";
inline constexpr std::string_view kInstanceLabel = "app.kubernetes.io/instance";

// As the chart names its DaemonSet.
std::string DaemonSetOfRelease(const std::string& release);

// "Flux's HelmRelease infra/nvdp", if a tool applies the object from Git and would undo a change by
// hand. Otherwise empty.
std::string GitOwnerOf(const doc::Value& object);

// A sentence, after a space, on how that owner removes what has left Git. Empty if it always does.
std::string_view PruneAdvice(std::string_view owner);

class StepCommands {
 public:
  StepCommands(DaemonSet old, const MigrationFacts& facts, Migration& plan)
      : old_(old), facts_(facts), plan_(plan) {}

 protected:
  std::string Annotation(std::string_view key) const;
  // The program with the flags that choose the cluster and the namespace.
  std::string Tool(std::string_view program, const std::string& name_space) const;
  std::string Kubectl() const { return Tool("kubectl", old_.name_space()); }
  // For our chart.
  std::string Helm(std::string_view verb, const std::string& release,
                   const std::string& name_space) const;
  std::string Rollout(const std::string& daemon_set) const;
  // Waits for its plugin and MPS pods. The --wait of Helm 4 can return early, or fail.
  std::string Uninstall(const std::string& release) const;
  // In any namespace, because the chart's cluster roles are named after it.
  std::string FreeReleaseName() const;
  // Fails unless the release can serve on so many nodes. `flag`: of `kubectl ndp check`, or empty.
  std::string CheckPods(const std::string& release, std::string_view flag,
                        std::int64_t nodes) const;
  // Adds the values and problems that any plan can need.
  void CheckCircumstances();

  const DaemonSet old_;
  const MigrationFacts& facts_;
  Migration& plan_;
};

}  // namespace ndp::kubectl
