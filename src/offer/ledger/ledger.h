// For each GPU and device: who holds it, whether it may be handed out, and what would repair it.
// Each update builds one. The kubelet's lists and the node's report only read it, so they agree.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "report/node_report.h"
#include "resources/inputs.h"

namespace ndp::ledger {

// Of a GPU or a MIG device, also one that the machine does not have.
Target TargetOf(const std::string& resource, std::string_view uuid,
                const inventory::MachineState& machine);

// For how many reasons the GPU or any of its devices has conditions. GPUs with more are given out
// later, so a warning that all GPUs have does not hide another one.
int CountConcerns(const std::string& gpu, const Conditions& conditions);

// A device of a claim that is prepared.
struct ClaimedDevice {
  enum class Kind {
    kWhole,
    kMemory,   // a share of a GPU's memory
    kReplica,  // a share of time-slicing or MPS
    kAdmin,    // adminAccess, which keeps no other claim away
    kUnknown,  // known only from a CDI file, which may be that of another driver's share
  };
  std::string claim;              // UID
  std::string uuid;               // of the GPU or MIG device
  std::vector<std::string> pods;  // UIDs
  Kind kind = Kind::kWhole;
  std::uint64_t memory_mib = 0;  // with kMemory
  std::string name = {};         // in the slice
  // The claim's first Prepare in this boot. Not set if it is unknown, or has not happened yet.
  std::optional<WallTime> prepared_at = {};
  // The resource whose MPS pipe its containers get; empty if they get none. Not set with
  // adminAccess, or until the claim is prepared in this boot.
  std::optional<std::string> pipe = {};
  bool lost_pipe = false;  // in this boot, so a container may run without `pipe`

  bool lacks_pipe() const { return pipe && pipe->empty(); }
  bool operator==(const ClaimedDevice&) const = default;
};

// Whether a holder of either API has the device in the way in which it is advertised now. Otherwise
// no new pod may get the device. `by_memory`: it is advertised in shares of memory.
// `excludes_mps`: the holder has no MPS pipe, and the GPU allows only one process.
bool IsHeldAsAdvertised(ClaimedDevice::Kind kind, bool excludes_mps,
                        const resources::Device& device, bool by_memory = false);
// Of an id that a pod has from the device plugin.
ClaimedDevice::Kind KindOfId(std::string_view id);

// One id that a pod holds, or one device of a claim for each of its pods.
struct Holder {
  Target
      device;  // if no GPU has the device, `gpu` is its own UUID; if it stands for all GPUs, empty
  std::string pod;    // UID
  std::string claim;  // UID; empty if the pod has the device from the device plugin
  ClaimedDevice::Kind kind = ClaimedDevice::Kind::kWhole;
  std::uint64_t memory_mib = 0;  // with kMemory
};

// A GPU or MIG device that is offered, with all its replicas.
struct DeviceRow {
  int ids = 0;
  Reason blocked_by;  // empty if it may be handed out
  bool in_maintenance = false;
  bool claimed = false;        // a claim uses it, a part of it, or its GPU
  int concerns = 0;            // of its GPU; see CountConcerns
  bool programs_died = false;  // on its GPU
  std::string no_start;        // why no container should start on it, for people; empty if one may
};

// "namespace/name" by UID. Pods and claims that are not in it appear by their UID.
using PodNames = std::map<std::string, std::string>;

struct Ledger {
  std::shared_ptr<const inventory::MachineState> machine =
      std::make_shared<inventory::MachineState>();
  // In the order of machine->gpus, up to the field `in_use`. Describe adds the others.
  std::vector<report::GpuReport> gpus;
  std::map<Target, DeviceRow> devices;  // by resources::Device::target
  std::vector<Holder> holders;          // also of devices that are gone
  // Those with adminAccess. They use no device, but none may change under them.
  std::vector<Holder> monitors;
  std::vector<ClaimedDevice> claims;

  // The pods that hold one of the targets or a part of it, sorted.
  std::vector<std::string> PodsOf(const std::vector<Target>& targets, const PodNames& names) const;
  std::vector<std::string> MonitorsOf(const std::vector<Target>& targets,
                                      const PodNames& names) const;
  // Also those of monitors.
  std::vector<std::string> ClaimsOf(const Target& target, const PodNames& names) const;
};

// Pure. `pods_known`: false if in.pods may be outdated.
Ledger BuildLedger(const resources::Inputs& in, bool pods_known,
                   std::span<const ClaimedDevice> claims = {});

// UUIDs of the offered GPUs whose memory should be free: no pod holds them, and they have no MPS
// server.
std::set<std::string> UnusedGpus(const Ledger& ledger, const resources::Resources& resources);

}  // namespace ndp::ledger
