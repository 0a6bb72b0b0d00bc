// The CDI file of each prepared claim, with the names of NVIDIA's DRA driver. A container that
// restarts asks no plugin, so the files follow the machine: after a reboot they are written again,
// with the device nodes that the claim's GPUs have then. Loop thread only.
#pragma once

#include <cstdint>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/conditions.h"
#include "base/result.h"
#include "cdi/build.h"
#include "cdi/cuda_links.h"
#include "cdi/devices.h"
#include "cdi/driver_access.h"
#include "cdi/memory_limits.h"
#include "dra/devices.h"
#include "dra/mps_claims.h"
#include "dra/state.h"
#include "holders/claim_store.h"
#include "holders/given_shares.h"
#include "ledger/ledger.h"
#include "mps/status_files.h"
#include "os/file.h"
#include "os/file_snapshot.h"
#include "os/part_context.h"
#include "resources/inputs.h"

namespace ndp::draplugin {

class ClaimSpecs {
 public:
  // Two instances can have different settings. The files follow the one that began to serve last,
  // which the kubelet prefers. Only that one undoes what another has written, or they would never
  // stop.
  enum class Rank { kAlone, kNewest, kOlder, kNotServing };

  ClaimSpecs(os::PartContext context, holders::ClaimStore& store, holders::GivenShares& given)
      : store_(store), given_(given), changed_(context.changed), mps_status_(std::move(context)) {}

  // Finds out what containers need now. Returns why offered devices cannot be given to any, and why
  // shares get no limit.
  std::vector<Condition> Discover(const resources::Inputs& in, const cdi::DriverAccess& access,
                                  const dra::Shares& shares,
                                  std::span<const ledger::ClaimedDevice> claimed);
  // The GPUs on which containers are held to the memory of their claims.
  const std::set<std::string>& enforced() const { return claim_limits_.enforced; }
  // The GPUs on which MPS cannot run beside their time-sliced claims.
  const std::set<std::string>& exclusive() const { return exclusive_; }
  // Writes the files that are missing or outdated, and removes those of claims that have gone.
  // `names` says which device has a name now. Returns the failures.
  std::vector<Condition> Sync(const dra::DeviceNames& names, Rank rank);

  bool HasEntry(const std::string& uuid) const { return entries_.contains(uuid); }
  // kUnavailable if a device of the claim has no entry.
  Status Check(const dra::Claim& claim) const;
  // For a claim that has just been prepared and stored.
  Status WriteNew(const dra::Claim& claim, const dra::DeviceNames& names);

 private:
  // It can change the store, so `claim` must be a copy.
  Status Write(const dra::Claim& claim, const dra::DeviceNames& names, Rank rank);

  struct Basis {  // what the entries depend on, besides the driver's files
    std::shared_ptr<const inventory::MachineState> machine;
    cdi::CdiOptions options;
    cdi::ExtraClasses extras;
    cdi::CudaLinks links;
    std::string directory;
    std::string driver_root, host_root;  // as this process sees them
    bool operator==(const Basis&) const = default;
  };
  // Makes the entries from it. All files are then outdated.
  void Use(cdi::Built built);
  std::string WhyNoEntry(const std::string& uuid) const;
  // Updates mps_gpus_, kept_pipes_, daemons_ and exclusive_. Returns the GPUs whose containers
  // can be clients of MPS.
  std::set<std::string> FollowMps(const resources::Inputs& in,
                                  std::span<const ledger::ClaimedDevice> claimed);
  // `pipe` and `lost_pipe` are as in ledger::ClaimedDevice.
  dra::KeptEdits KeptEditsOf(const std::string& uuid, const std::string& pipe,
                             bool lost_pipe) const;
  // What a new claim gets, in MiB; 0: none.
  std::uint64_t LimitOf(const dra::ClaimDevice& device, const std::string& uuid) const;
  std::uint64_t MemoryOf(const std::string& uuid) const;

  holders::ClaimStore& store_;
  holders::GivenShares& given_;
  const std::function<void()> changed_;
  mps::StatusReader mps_status_;
  std::uint64_t decision_ =
      0;  // the version of DriverAccess for which the links and built_ were made
  Basis basis_;
  cdi::Built built_;
  os::FileSnapshot searched_;                  // the files from which built_ was made
  std::optional<cdi::SpecWriter> writer_;      // set if there are entries
  std::map<std::string, cdi::Edits> entries_;  // by UUID
  std::set<std::string> sole_;                 // see dra::FindSoleClaims
  cdi::ClaimLimits claim_limits_;
  cdi::MemoryLimits replica_limits_;
  std::set<std::string> time_sliced_;  // UUIDs, as configured
  dra::MpsGpus mps_gpus_;              // as configured
  // The resources and GPUs of daemons that still run for claims, but are no longer configured.
  std::set<std::pair<std::string, std::string>> kept_pipes_;
  // Of the GPUs in mps_gpus_ that have a claimed replica without a pipe.
  std::map<std::string, mps::DaemonReadiness> daemons_;
  std::set<std::string> exclusive_;  // those of them that allow only one process
  struct Entry {
    std::string name, uuid;
    std::uint64_t share_mib = 0, limit_mib = 0;
    bool of_sole_claim = false;
    cdi::Edits mps;
    bool operator==(const Entry&) const = default;
  };
  struct Written {
    std::vector<Entry> entries;               // empty unless made from the present basis
    std::optional<std::size_t> hash;          // of the text that we last wanted
    std::optional<os::FileIdentity> checked;  // of the file, when we last found that text in it
    bool removed = false;                     // because all its devices have gone
  };
  std::string TextOf(const std::string& uid, const std::vector<Entry>& devices);
  std::map<std::string, Written> written_;  // by UID
};

}  // namespace ndp::draplugin
