#include "dra/state.h"

#include <fmt/format.h>

#include <algorithm>
#include <span>

#include "base/text.h"
#include "doc/fields.h"

namespace ndp::dra {
namespace {

struct StateFormat {
  static void Fields(auto& io, doc::Is<AdvertisedAs> auto& as) {
    io("resource", as.resource);
    io("replicas", as.replicas, as.replicas > 0);
    io("limitMiB", as.limit_mib, as.limit_mib > 0);
    io("memoryEnforced", as.memory_enforced, as.memory_enforced);
  }

  static void Fields(auto& io, doc::Is<ClaimDevice> auto& device) {
    io("request", device.request);
    io("name", device.name);
    io("uuid", device.uuid);
    io("adminAccess", device.admin_access, device.admin_access);
    io("memoryMiB", device.memory_mib, device.memory_mib > 0);
    io("shareID", device.share_id, !device.share_id.empty());
    io("advertised", device.advertised);
    io("lostPipe", device.lost_pipe, device.lost_pipe);
  }

  static void Fields(auto& io, doc::Is<report::DraPod> auto& pod) {
    io("name", pod.name);
    io("uid", pod.uid);
  }

  static void Fields(auto& io, doc::Is<Claim> auto& claim) {
    io("uid", claim.uid);
    io("namespace", claim.claim_namespace);
    io("name", claim.name);
    io("pool", claim.pool);
    io("bootId", claim.boot_id);
    io("devices", claim.devices);
    io("pods", claim.pods);
    io("inDoubt", claim.in_doubt, claim.in_doubt);
    io("preparedAt", claim.prepared_at);
  }

  static void Fields(auto& io, doc::Is<GpuNumber> auto& gpu) {
    io("number", gpu.number);
    io("uuid", gpu.uuid);
    io("pciBusId", gpu.pci_bus_id);
  }

  static void Fields(auto& io, doc::Is<State> auto& state) {
    io("open", state.open);
    io("gpus", state.gpus);
    io("claims", state.claims);
    io("migNames", state.mig_names, !state.mig_names.empty());
  }
};

}  // namespace

std::string Claim::EntryOf(std::size_t index) const {
  const std::string& device = devices[index].name;
  const auto earlier =
      std::ranges::count(std::span(devices).first(index), device, &ClaimDevice::name);
  return earlier == 0 ? device : fmt::format("{}.{}", device, earlier);
}

std::uint64_t Claim::MemoryOf(std::string_view device) const {
  std::uint64_t sum = 0;
  for (const ClaimDevice& each : devices) sum += each.name == device ? each.memory_mib : 0;
  return sum;
}

ClaimState StateOf(const Claim& claim, std::string_view boot_id) {
  if (!claim.boot_id.empty() && !boot_id.empty() && claim.boot_id != boot_id) {
    return ClaimState::kOfEarlierBoot;
  }
  if (claim.is_adopted()) return ClaimState::kAdopted;
  return claim.in_doubt ? ClaimState::kDoubted : ClaimState::kOurs;
}

const Claim* State::Find(std::string_view uid) const {
  const auto found = std::ranges::find(claims, uid, &Claim::uid);
  return found == claims.end() ? nullptr : &*found;
}

void State::Remove(std::string_view uid) {
  std::erase_if(claims, [uid](const Claim& claim) { return claim.uid == uid; });
}

doc::Value ToJson(const State& state) { return doc::Write(StateFormat(), state); }

Result<State> StateFromJson(const doc::Value& json) {
  std::string_view wrong;
  auto state = doc::Read<State>(StateFormat(), json, &wrong);
  if (!json.At("claims").is_list()) wrong = "claims";
  if (!std::ranges::all_of(state.claims, IsUid, &Claim::uid)) wrong = "uid";
  if (wrong.empty()) return state;
  return Error(Code::kInvalidArgument, fmt::format("'{}' has a wrong value", wrong));
}

bool IsDnsLabel(std::string_view text) {
  return text.size() <= 63 && !text.contains('.') && IsDns1123Subdomain(text);
}

}  // namespace ndp::dra
