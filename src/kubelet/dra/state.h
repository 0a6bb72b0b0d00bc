// What a node remembers of Dynamic Resource Allocation: the content of `.ndp-claims`. Plain data.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "doc/value.h"
#include "report/dra_files.h"
#include "report/dra_rules.h"

namespace ndp::dra {

// All that the kubelet says of a claim.
struct ClaimName {
  std::string claim_namespace, name, uid;

  std::string Text() const { return name.empty() ? uid : claim_namespace + "/" + name; }
  bool operator==(const ClaimName&) const = default;
};

// The attributes of a device that depend on the configuration.
struct AdvertisedAs {
  std::string resource;
  int replicas = 0;             // 0: not shared
  std::uint64_t limit_mib = 0;  // the memory of a replica; 0: not limited
  bool memory_enforced = false;
  bool operator==(const AdvertisedAs&) const = default;
};

struct ClaimDevice {
  std::string request;  // empty if the claim was restored from its CDI file
  std::string name;     // "gpu-3": the scheduler allocates by it
  std::string uuid;     // of the GPU or MIG device that last had the name
  bool admin_access = false;
  std::uint64_t memory_mib = 0;  // 0 unless it is a share of memory
  std::string share_id;
  // At the claim's first Prepare. Claims that a release up to 0.8 has stored lack it.
  std::optional<AdvertisedAs> advertised = {};
  // Its CDI entry has lost an MPS pipe in the claim's boot.
  bool lost_pipe = false;
  bool operator==(const ClaimDevice&) const = default;
};

struct Claim : ClaimName {
  std::string pool;
  std::string boot_id;  // of the boot in which it was prepared
  std::vector<ClaimDevice> devices;
  std::vector<report::DraPod> pods;
  bool in_doubt = false;  // another driver has listened since, and may have got its Unprepare
  // Its first Prepare in the boot `boot_id`. Claims that a release up to 0.8 has stored lack it.
  std::optional<WallTime> prepared_at = {};

  // Whether all that we know of it is from its CDI file.
  bool is_adopted() const { return name.empty(); }
  // The name of devices[index] in the claim's CDI file: "gpu-3", and for more shares of the same
  // GPU "gpu-3.1" and so on. A container may get only some of them.
  std::string EntryOf(std::size_t index) const;
  // The sum of its shares of this device.
  std::uint64_t MemoryOf(std::string_view device) const;
  bool operator==(const Claim&) const = default;
};

enum class ClaimState {
  kOurs,           // we have prepared it in this boot, and expect its Unprepare
  kAdopted,        // another driver has prepared it, or the file of the claims was lost
  kDoubted,        // ours, but another driver may have got its Unprepare
  kOfEarlierBoot,  // no container runs with it until the kubelet prepares it again
};
// `boot_id`: of the present boot; empty if it is not known.
ClaimState StateOf(const Claim& claim, std::string_view boot_id);

// The 3 of "gpu-3".
struct GpuNumber {
  unsigned number = 0;
  std::string uuid, pci_bus_id;
  bool operator==(const GpuNumber&) const = default;
};

struct State {
  // While it is set, no instance offers devices through the device plugin. While it is not, no
  // claim is added.
  bool open = false;
  std::vector<GpuNumber> gpus;
  std::vector<Claim> claims;
  // By UUID. The inventory does not store all that is in the name of a MIG device.
  std::map<std::string, std::string> mig_names;

  const Claim* Find(std::string_view uid) const;
  void Remove(std::string_view uid);
  bool operator==(const State&) const = default;
};

doc::Value ToJson(const State& state);
// kInvalidArgument if it is damaged.
Result<State> StateFromJson(const doc::Value& json);

// Whether it can be a part of the name of a file or a CDI device.
using report::IsUid;
bool IsDnsLabel(std::string_view text);

}  // namespace ndp::dra
