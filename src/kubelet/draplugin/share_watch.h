// Warns of what only prepared claims can show: a scheduler that does not share GPUs, and a share of
// memory that several containers use. Loop thread only.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "config/settings.h"
#include "dra/shares.h"
#include "dra/state.h"
#include "inventory/machine_state.h"
#include "os/part_context.h"

namespace ndp::draplugin {

class ShareWatch {
 public:
  ShareWatch(os::PartContext context, const config::Settings& settings)
      : context_(std::move(context)), settings_(settings) {}

  std::vector<Condition> Update(const std::vector<dra::Claim>& claims, const dra::Shares& shares,
                                const inventory::MachineState& machine);

 private:
  void NoteNewClaim(const dra::Claim& claim, const dra::Shares& shares);
  void AskAfter(Duration time);

  const os::PartContext context_;
  const config::Settings& settings_;
  std::optional<std::set<std::string>> seen_;  // UIDs; not set before the first update
  std::set<std::string> without_share_;        // UIDs of claims that got a shared GPU as a whole
  std::map<std::string, int> containers_;      // by "namespace/name" of their claim
  os::EventLoop::Handle timer_;
  bool asks_soon_ = false;
};

}  // namespace ndp::draplugin
