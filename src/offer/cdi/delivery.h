// Decides how a container gets its GPU on this node, why, and what that needs. Both APIs, the
// service and `ndp doctor` ask here. Pure, any thread.
#pragma once

#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "cdi/node_facts.h"
#include "cdi/options.h"
#include "config/settings.h"

namespace ndp::cdi {

// The device nodes in an answer. A container loses those that only NVIDIA's hook has added when
// systemd reloads. But it does not start if the answer has one that does not exist.
enum class PassedNodes { kNone, kThoseSeen, kAll };

// Of the first need. It is met if the runtime has answered.
inline constexpr std::string_view kRuntimeSubject = "container runtime";
// Other processes compare these subjects in the report, so they never change.
inline constexpr char kDriverRootSubject[] = "driver root", kDeviceRootSubject[] = "device root",
                      kLibcudaSubject[] = "CUDA's library", kHookSubject[] = "CDI hook",
                      kCdiDirectorySubject[] = "CDI directory";
// Delivery::why unless `auto` has chosen. It never changes either.
inline constexpr char kWhyConfigured[] = "configured";

// Something that the node must have, so that an answer works.
struct Need {
  std::string subject;  // "CDI hook"
  Reason::Id reason = Reason::kRuntimeNotSetUp;
  Fact met = Fact::kUnseen;
  std::string text;       // what was found, or why it cannot be seen
  std::string next_step;  // if it is not met
  bool blocks = true;     // false: some pods work without it
};

struct Delivery {
  // Never `auto`. Claims have cdi-mounts, or cdi-cri with nvidia-layout-for-claims.
  std::set<config::DeviceListStrategy> strategies;
  bool is_auto = false;
  bool may_change = false;  // by itself, so older pods may have answers of another strategy
  std::string why;          // for people
  PassedNodes passed_nodes = PassedNodes::kNone;
  bool ids_by_index = false;
  bool adds_hooks = false;  // to the mounts in CDI files
  std::vector<Need> needs;
  NodeFacts facts;

  bool uses(config::DeviceListStrategy strategy) const { return strategies.contains(strategy); }
  bool uses_cdi() const;
  bool uses_nvidias_runtime() const;
  bool mounts_driver() const;
  bool has_only_mounts() const { return mounts_driver() && !(uses_cdi() && adds_hooks); }
  bool passes_nodes() const { return uses_cdi() || passed_nodes != PassedNodes::kNone; }
  bool uses_only_cdi() const { return uses_cdi() && !uses_nvidias_runtime(); }
  std::string name() const;  // "envvar, cdi-cri"
  // The needs that are known not to be met.
  std::vector<Condition> Lacks() const;
};

Delivery ChooseDelivery(const config::Settings& settings, NodeFacts facts,
                        config::Api api = config::Api::kDevicePlugin);

// What `auto` may take while NVIDIA's legacy hook may fail, the best first. See lost_gpu.h.
std::vector<config::DeviceListStrategy> MountsInPlaceOf(const config::Settings& settings,
                                                        const Delivery& usual);

// With the hook program that was found, and only what it and the runtime understand.
CdiOptions OptionsFrom(const config::Settings& settings, const Delivery& delivery);

// Whether a node with this runtime may use DRA. A CDI strategy in the settings is the user's word
// that the runtime has CDI. That counts unless we know better. `version`: as for CdiByVersion.
Fact CanServeClaims(const config::Settings& settings, const ContainerRuntime& runtime,
                    std::string_view version);

// What a user must know about mounts without hooks.
inline constexpr char kOwnLibcudaAdvice[] =
    "an image with its own libcuda can fail with CUDA error 803, unless the pod puts "
    "/usr/local/nvidia/lib64 first in LD_LIBRARY_PATH. One with a newer CUDA can fail with error "
    "35; see docs/troubleshooting.md";

}  // namespace ndp::cdi
