#include "holders/holders.h"

#include <string_view>

#include "base/ids.h"

namespace ndp::holders {

std::set<mps::GpuHolder> Holders::OfGpus(const inventory::MachineState& machine) const {
  const auto gpu_of = [&machine](std::string_view id) {
    return ledger::TargetOf("", StripReplica(id), machine).gpu;
  };
  std::set<mps::GpuHolder> all;
  for (const std::string& resource : devices.ResourceNames()) {
    for (const auto& [id, pod] : devices.Ids(resource)) {
      if (!IsOwnIdForm(id)) continue;
      all.insert({pod, gpu_of(id), devices.HasPipe(resource, id) ? resource : ""});
    }
  }
  for (const ledger::ClaimedDevice& held : claims) {
    if (held.lost_pipe) {
      all.insert({held.claim, gpu_of(held.uuid), ""});
    } else if (held.pipe) {
      all.insert({held.claim, gpu_of(held.uuid), *held.pipe});
    }
  }
  return all;
}

}  // namespace ndp::holders
