#include "resources/models.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "base/ids.h"
#include "base/text.h"

namespace ndp::resources {
namespace {

// Equal cards can differ by some MiB that their firmware keeps.
bool Alike(const inventory::Gpu& a, const inventory::Gpu& b) {
  if (a.name != b.name) return false;
  if (!a.memory_bytes || !b.memory_bytes) return true;
  const auto [less, more] = std::minmax(*a.memory_bytes, *b.memory_bytes);
  return more - less <= more / 100;
}

}  // namespace

int ModelOf(const inventory::Gpu& gpu, const inventory::MachineState& machine) {
  const auto is_alike = [&gpu](const inventory::Gpu& other) {
    // A GPU of unknown size must not join two sizes.
    return Alike(gpu, other) && (other.memory_bytes || !gpu.memory_bytes);
  };
  return static_cast<int>(std::ranges::find_if(machine.gpus, is_alike) - machine.gpus.begin());
}

void CheckModels(const Resource& resource, const inventory::MachineState& machine,
                 std::vector<Condition>& conditions) {
  std::map<int, const inventory::Gpu*> models;
  for (const Device& device : resource.devices) {
    const inventory::Gpu* gpu = IsAllGpus(device.uuid) ? nullptr : machine.FindUuid(device.uuid);
    // A GPU that does not answer is not another model.
    if (gpu != nullptr && gpu->name && gpu->memory_bytes)
      models.emplace(ModelOf(*gpu, machine), gpu);
  }
  if (models.size() < 2) return;
  std::vector<std::string> texts;
  std::set<std::string> names;
  for (const auto& [model, gpu] : models) {
    texts.push_back(fmt::format("{} ({}Mi)", gpu->model(), gpu->memory_bytes.value_or(0) >> 20));
    names.insert(gpu->model());
  }
  // Patterns see only the name of a whole GPU.
  const bool nameable = names.size() > 1 && std::ranges::none_of(resource.devices, &Device::mig);
  conditions.push_back(
      {.target = {.resource = resource.name},
       .reason = Reason::kMixedModels,
       .message = fmt::format("a pod that requests {} can get any of these: {}", resource.name,
                              Join(texts, ", ")),
       .next_step = nameable ? "if that matters, give each model a name of its own with "
                               "resources.gpus, or exclude some GPUs with devices.exclude"
                             : "if that matters, exclude some GPUs with devices.exclude"});
}

}  // namespace ndp::resources
