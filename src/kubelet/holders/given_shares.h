// What the claims of this boot were given with their replicas, according to their CDI files. The
// configuration only says what the next claim gets. Loop thread only.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>

#include "cdi/spec.h"
#include "config/settings.h"
#include "dra/state.h"
#include "holders/claim_store.h"
#include "os/file.h"

namespace ndp::holders {

struct GivenShare {
  std::string pipe;             // the resource whose MPS pipe it has; empty if it is time-sliced
  cdi::Edits mps;               // the variables and mounts for that pipe
  std::uint64_t limit_mib = 0;  // of a time-sliced share; 0: none
};

class GivenShares {
 public:
  // Reads the files that have changed. If a file is missing or damaged, its last content counts.
  void Read(const config::Settings& settings, const dra::State& state, std::string_view boot_id);
  // Of claim.devices[index]. Null if it is not known, as for a claim that is being prepared.
  const GivenShare* Find(const dra::Claim& claim, std::size_t index) const;
  // The value of ledger::ClaimedDevice::pipe.
  std::optional<std::string> PipeOf(const dra::Claim& claim, std::size_t index,
                                    std::string_view boot_id) const;

  // Whether the device has lost an MPS pipe in this boot, even if it has one again.
  bool HasLostPipe(const dra::Claim& claim, std::size_t index) const;
  void MarkLostPipe(const dra::Claim& claim, std::size_t index);
  // Stores the marks that `store` lacks, which invalidates references to its claims. After a
  // failure, which the store reports, they remain in memory for the next call.
  void SaveLostPipes(ClaimStore& store) const;

 private:
  struct File {
    std::optional<os::FileIdentity> version;
    std::map<std::string, GivenShare> shares;  // by the name of the CDI device
    std::set<std::string> lost_pipes;          // by the same names
  };
  std::map<std::string, File> files_;  // by the UID of the claim
};

}  // namespace ndp::holders
