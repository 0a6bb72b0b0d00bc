// `ndp config diff`: what another configuration would change on this node. Pure.
#pragma once

#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "ledger/ledger.h"
#include "resources/pod_devices.h"
#include "resources/resources.h"
#include "status/control_answers.h"

namespace ndp::status {

// The resources that would have other devices or other shares. `holders` are those of both APIs.
// `ends_memory_shares`: the next configuration turns dra.memoryShares off.
std::vector<ConfigDiff::ResourceChange> ResourceChanges(
    const resources::Resources& now, const resources::Resources& next,
    const resources::PodDevices& held, std::span<const ledger::Holder> holders,
    bool ends_memory_shares, std::span<const ledger::ClaimedDevice> claims = {});

// One line for each change; a setting with long values gets more.
// `where` ends the sentence "nothing would change".
std::string ConfigDiffText(const ConfigDiff& diff, std::string_view where = "");

}  // namespace ndp::status
