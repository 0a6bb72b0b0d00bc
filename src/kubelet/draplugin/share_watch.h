// Warns of what only prepared claims can show: a scheduler that does not share GPUs, and a share of
// memory that several containers use. Loop thread only.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "dra/shares.h"
#include "dra/state.h"
#include "inventory/machine_state.h"

namespace ndp::draplugin {

class ShareWatch {
 public:
  // `containers`: how many use each claim, by its UID.
  std::vector<Condition> Update(const std::vector<dra::Claim>& claims,
                                const std::map<std::string, int>& containers,
                                const dra::Shares& shares, const inventory::MachineState& machine);

 private:
  void NoteNewClaim(const dra::Claim& claim, const dra::Shares& shares);

  std::optional<std::set<std::string>> seen_;  // UIDs; not set before the first update
  std::set<std::string> without_share_;        // UIDs of claims that got a shared GPU as a whole
};

}  // namespace ndp::draplugin
