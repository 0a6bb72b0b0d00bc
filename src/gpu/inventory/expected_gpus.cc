#include "inventory/expected_gpus.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstdlib>
#include <utility>

#include "base/log.h"

namespace ndp::inventory {
namespace {

// Adds GPUs that are missing in `found`, so that the node still has them in its capacity.
MachineState KeepMissing(const MachineState& before, MachineState found) {
  for (const Gpu& old : before.gpus) {
    const auto same = std::ranges::find(found.gpus, old.uuid, &Gpu::uuid);
    if (same == found.gpus.end()) {
      found.gpus.push_back(old);
      found.unlisted.erase(old.pci_bus_id);
      // It may be a GPU that cannot be read at the moment.
      if (found.unreadable.empty()) found.gpus.back().present = false;
      continue;
    }
    // A GPU that fails disappears from /sys first. That must not change the device list.
    if (!same->numa_node) same->numa_node = old.numa_node;
    if (same->index != old.configured_index()) same->first_index = old.configured_index();
  }
  std::ranges::stable_sort(found.gpus, {}, &Gpu::index);
  return found;
}

// While other GPUs keep their first indices, a replacement takes that of the GPU in its slot.
void InheritIndices(const MachineState& before, MachineState& found) {
  for (Gpu& gpu : found.gpus) {
    const Gpu* old = before.FindPci(gpu.pci_bus_id);
    if (old == nullptr || before.FindUuid(gpu.uuid) != nullptr ||
        found.FindUuid(old->uuid) != nullptr)
      continue;
    if (gpu.index != old->configured_index()) gpu.first_index = old->configured_index();
  }
}

}  // namespace

bool SeesAllGpus() {
  const char* variable = std::getenv("NVIDIA_VISIBLE_DEVICES");
  const std::string_view visible = variable != nullptr ? variable : "";
  return visible.empty() || visible.ends_with("all") || visible == "void" || visible == "none";
}

std::filesystem::path GpusPath(const config::Health& health) {
  if (health.state_file.empty() || !SeesAllGpus()) return {};
  return std::filesystem::path(health.state_file)
      .replace_filename(store::RowOf(store::Id::kGpus).name);
}

store::File GpusFile(const config::Settings& settings) {
  return {store::Id::kGpus, store::PlaceOf(settings.plugin.socket_dir, settings.common.host_root),
          GpusPath(settings.health)};
}

bool WasScanned(const MachineState& machine, const Gpu& gpu) {
  return gpu.present &&
         std::ranges::count(machine.unreadable, gpu.index, &UnreadableGpu::index) == 0;
}

MachineState AsThePluginExpects(const config::Settings& settings, const MachineState& before,
                                MachineState found) {
  ExpectedGpus expected(GpusFile(settings));
  if (expected.machine().gpus.empty()) return KeepMissing(before, std::move(found));
  if (!expected.rebooted()) return KeepMissing(expected.machine(), std::move(found));
  expected.Update(std::move(found));  // as the plugin will when it starts
  return expected.machine();
}

ExpectedGpus::ExpectedGpus(const store::File& file) : boot_id_(file.place().boot_id) {
  const Result<doc::Value> stored = file.Read();
  if (auto saved = stored.ok() ? GpusFromDoc(*stored).Context(file.path().string())
                               : Result<SavedGpus>(stored.error())) {
    saved_ = *std::move(saved);
  } else {
    log::Warning("cannot read which GPUs the node had", {{"why", saved.error().message()}});
  }
  if (!rebooted()) return;
  // Their device nodes may now belong to other GPUs.
  for (Gpu& gpu : saved_.machine.gpus) {
    gpu.minor.reset();
    gpu.device_nodes.clear();
    gpu.fabric.reset();
    for (MigDevice& mig : gpu.mig) mig.device_nodes.clear();
  }
}

std::vector<std::string> ExpectedGpus::NoLongerExpected(const MachineState& found) const {
  const MachineState& before = saved_.machine;
  const auto is_new = [&](const Gpu& gpu) { return before.FindUuid(gpu.uuid) == nullptr; };
  auto spare = std::ranges::count_if(found.gpus, is_new);
  // A virtual machine was resized, or its disk was copied.
  const bool other_machine = rebooted() && spare > 0 && spare == std::ssize(found.gpus);
  std::vector<std::string> gone;
  std::vector<std::string> off_the_bus;
  for (const Gpu& old : before.gpus) {
    if (found.FindUuid(old.uuid) != nullptr) continue;
    const Gpu* in_its_slot = found.FindPci(old.pci_bus_id);
    const bool replaced = in_its_slot != nullptr && is_new(*in_its_slot);
    if (replaced) --spare;
    if (replaced || other_machine || found.passed_through.contains(old.pci_bus_id)) {
      gone.push_back(old.uuid);
    } else if (!found.unlisted.contains(old.pci_bus_id)) {
      off_the_bus.push_back(old.uuid);
    }
  }
  // While the node was off, the replacement may have been put into another slot.
  for (const std::string& uuid : off_the_bus) {
    if (rebooted() && spare-- > 0) gone.push_back(uuid);
  }
  return gone;
}

std::vector<std::string> ExpectedGpus::Update(MachineState found) {
  std::vector<std::string> gone = NoLongerExpected(found);
  std::vector<Gpu>& before = saved_.machine.gpus;
  const auto is_gone = [&](const Gpu& gpu) { return std::ranges::count(gone, gpu.uuid) > 0; };
  const auto is_missing = [&](const Gpu& gpu) {
    return found.FindUuid(gpu.uuid) == nullptr && !is_gone(gpu);
  };
  // With all its GPUs, a node starts with the indices that the driver gives them now.
  if (std::exchange(first_scan_, false) && std::ranges::none_of(before, is_missing)) before.clear();
  InheritIndices(saved_.machine, found);
  std::erase_if(before, is_gone);

  for (const Gpu& gpu : found.gpus) saved_.accepted.erase(gpu.pci_bus_id);
  for (const std::string& address : saved_.accepted) found.unlisted.erase(address);
  saved_.machine = KeepMissing(saved_.machine, std::move(found));
  saved_.boot_id = boot_id_;
  return gone;
}

void ExpectedGpus::Accept(const std::string& gpu) {
  MachineState& machine = saved_.machine;
  if (machine.unlisted.erase(gpu) > 0) saved_.accepted.insert(gpu);
  const auto known = std::ranges::find(machine.gpus, gpu, &Gpu::uuid);
  if (known == machine.gpus.end()) return;
  saved_.accepted.insert(known->pci_bus_id);  // it may still be on the bus
  machine.gpus.erase(known);
}

std::optional<doc::Value> ExpectedGpus::TakeChange() {
  if (rebooted() || written_ == saved_) return std::nullopt;
  written_ = saved_;
  return GpusToDoc(saved_);
}

}  // namespace ndp::inventory
