// What the node's container runtime says about itself (docs/adr/0023-ask-the-runtime.md). Any
// thread.
#pragma once

#include <filesystem>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "nvml/driver_root.h"

namespace ndp::cdi {

enum class Fact { kUnseen, kNo, kYes };
constexpr Fact FactOf(bool is_so) { return is_so ? Fact::kYes : Fact::kNo; }

// The first one that serves CRI counts. Docker has a containerd at the usual socket, so that one
// comes last.
inline constexpr std::string_view kRuntimeSockets[] = {
    "/run/k3s/containerd/containerd.sock",  // also of RKE2
    "/run/k0s/containerd.sock",
    "/var/snap/microk8s/common/run/containerd.sock",
    "/run/cri-dockerd.sock",
    "/run/k3s/cri-dockerd/cri-dockerd.sock",
    "/run/crio/crio.sock",
    "/run/containerd/containerd.sock"};

// All paths are those on the node. The default value says nothing.
struct ContainerRuntime {
  std::string name;  // "containerd", "CRI-O" or "Docker"; empty if none has answered
  std::string socket;

  Fact cdi = Fact::kUnseen;    // whether it resolves CDI names
  bool is_too_old = false;     // for CDI
  bool reads_new_cdi = false;  // known to read version 0.7.0, which has groups
  std::optional<std::vector<std::string>> cdi_directories;

  // Whether its settings name NVIDIA's runtime or hook at all, and for pods without a class.
  Fact has_nvidia = Fact::kUnseen;
  Fact nvidia_is_default = Fact::kUnseen;
  bool nvidia_was_default = false;  // at any time since this program started
  std::string nvidia_program;       // empty unless the settings name it
  bool has_oci_hook = false;        // CRI-O calls NVIDIA's hook itself
  bool uses_crun = false;           // for pods without a class
  Fact has_crun = Fact::kUnseen;    // whether any pod may run with it

  bool operator==(const ContainerRuntime&) const = default;
};

// Of CRI's calls Version and Status.
struct CriAnswer {
  std::string name, version;
  std::string config;  // JSON. It can hold passwords: never log or store it
};
// kUnsupported if the socket serves no CRI. May block for some seconds.
using AskCri = std::function<Result<CriAnswer>(const std::filesystem::path& socket)>;

// Whether a runtime has its socket below this root, which is then the / of a node.
bool HasRuntimeSocket(const nvml::DriverRoot& root);

// Asks the node's runtime. If `last` has answered before, no later socket can take its place.
// kNotFound if no socket serves CRI, and kUnavailable if one does not answer now.
Result<ContainerRuntime> AskRuntime(const nvml::DriverRoot& node, const ContainerRuntime& last,
                                    const AskCri& ask);

// Whether CDI is on by default in the version that the API server tells: "containerd://2.1.4".
Fact CdiByVersion(std::string_view version);

}  // namespace ndp::cdi
