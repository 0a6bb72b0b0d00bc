#include "resources/preferred.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstdint>
#include <limits>
#include <map>
#include <set>
#include <utility>

#include "resources/best_group.h"

namespace ndp::resources {
namespace {

// Slots of a pool, one bit each: 7 KB for 8 × 7,000 replicas, and in order without sorting.
class SlotSet {
 public:
  explicit SlotSet(std::uint32_t slots) : bits_(slots, false) {}

  void Add(std::uint32_t slot) {
    if (!bits_[slot]) ++count_;
    bits_[slot] = true;
  }
  bool Has(std::uint32_t slot) const { return bits_[slot]; }
  int count() const { return count_; }

 private:
  std::vector<bool> bits_;
  int count_ = 0;
};

// "x, y, z and 4 more"
std::string NameSome(std::vector<std::string_view> ids) {
  constexpr std::size_t kNamed = 3;
  std::ranges::sort(ids);
  const std::size_t more = ids.size() - std::min(ids.size(), kNamed);
  ids.resize(ids.size() - more);
  return fmt::format("{}{}", fmt::join(ids, ", "),
                     more > 0 ? fmt::format(" and {} more", more) : "");
}

// `required`, and the available slots of the devices for which `wanted` holds.
template <typename F>
SlotSet SlotsOf(const DevicePool& pool, const SlotSet& available, SlotSet required, F wanted) {
  for (std::size_t i = 0; i < pool.devices().size(); ++i) {
    if (!wanted(pool.devices()[i])) continue;
    for (std::uint32_t slot = pool.FirstSlot(i); slot < pool.FirstSlot(i + 1); ++slot) {
      if (available.Has(slot)) required.Add(slot);
    }
  }
  return required;
}

// Narrows the choice, so that a device is taken only if all with fewer concerns are taken too.
void AvoidConcerns(const DevicePool& pool, int size, SlotSet& available, SlotSet& required) {
  const auto [least, most] = std::ranges::minmax_element(pool.devices(), {}, &PoolDevice::concerns);
  for (int limit = least->concerns; limit < most->concerns; ++limit) {
    SlotSet better = SlotsOf(pool, available, required,
                             [limit](const PoolDevice& each) { return each.concerns <= limit; });
    if (better.count() >= size) {
      available = std::move(better);
      return;
    }
    required = std::move(better);
  }
}

// How many GPUs the pool has on the NUMA node of `gpu`; 0 unless all are available.
int WholeNode(const DevicePool& pool, const PairScores& scores, const SlotSet& available, int gpu) {
  const auto node = scores.NumaNode(gpu);
  int count = 0;
  for (std::uint32_t slot = 0; node && slot < pool.size(); ++slot) {
    if (scores.NumaNode(pool.devices()[slot].gpu) != node) continue;
    if (!available.Has(slot)) return 0;
    ++count;
  }
  return count;
}

std::vector<std::uint32_t> ChooseGpus(const DevicePool& pool, const PairScores& scores, int size,
                                      const SlotSet& available, const SlotSet& required) {
  const auto count = static_cast<std::size_t>(available.count());
  std::vector<std::uint32_t> slots;  // one per free GPU
  std::vector<int> gpus;
  std::vector<FreeGpu> described;
  slots.reserve(count);
  gpus.reserve(count);
  described.reserve(count);
  std::vector<int> required_at;
  constexpr int kUnknownNode = std::numeric_limits<int>::min();
  for (std::uint32_t slot = 0; slot < pool.size(); ++slot) {
    if (!available.Has(slot)) continue;
    if (required.Has(slot)) required_at.push_back(static_cast<int>(slots.size()));
    const int gpu = pool.devices()[slot].gpu;
    slots.push_back(slot);
    gpus.push_back(gpu);
    FreeGpu now{.model = scores.Model(gpu),
                .numa_node = scores.NumaNode(gpu).value_or(kUnknownNode)};
    const auto near = std::ranges::find(described, now.numa_node, &FreeGpu::numa_node);
    now.whole_node =
        near != described.end() ? near->whole_node : WholeNode(pool, scores, available, gpu);
    described.push_back(now);
  }
  std::vector<std::uint32_t> chosen;
  chosen.reserve(static_cast<std::size_t>(size));
  for (const int at : BestGroup(scores.Of(gpus), required_at, size, described)) {
    chosen.push_back(slots[static_cast<std::size_t>(at)]);
  }
  return chosen;
}

std::vector<std::uint32_t> ChooseShares(const DevicePool& pool, const PairScores& scores,
                                        config::AllocationPolicy policy, int size,
                                        const SlotSet& available, const SlotSet& required) {
  std::vector<SharedDevice> devices;
  for (std::size_t i = 0; i < pool.devices().size(); ++i) {
    SharedDevice device{.gpu = pool.devices()[i].gpu, .total = pool.devices()[i].slots()};
    for (std::uint32_t slot = pool.FirstSlot(i); slot < pool.FirstSlot(i + 1); ++slot) {
      device.available += available.Has(slot) ? 1 : 0;
      device.required += required.Has(slot) ? 1 : 0;
    }
    devices.push_back(device);
  }
  const std::vector<int> shares = Share(devices, scores, policy, size);
  std::vector<std::uint32_t> chosen;
  for (std::size_t i = 0; i < devices.size(); ++i) {
    int others = shares[i] - devices[i].required;
    for (std::uint32_t slot = pool.FirstSlot(i); slot < pool.FirstSlot(i + 1); ++slot) {
      if (!required.Has(slot) && (others == 0 || !available.Has(slot))) continue;
      if (!required.Has(slot)) --others;
      chosen.push_back(slot);
    }
  }
  return chosen;
}

// Narrows the choice of shares to one model, if one can serve the request. Unless `packed`, it
// must also spread the request over as many devices as all models together would.
void KeepOneModel(const DevicePool& pool, const PairScores& scores, config::AllocationPolicy policy,
                  int size, SlotSet& available, const SlotSet& required) {
  const auto model_of = [&](const PoolDevice& device) { return scores.Model(device.gpu); };
  const std::vector<PoolDevice>& devices = pool.devices();
  if (size == 1 ||
      std::ranges::count(devices, model_of(devices.front()), model_of) == std::ssize(devices)) {
    return;
  }
  struct Supply {
    int slots = 0, required = 0, devices = 0;
  };
  std::map<int, Supply> models;
  int spread = 0;
  for (std::size_t i = 0; i < devices.size(); ++i) {
    Supply& supply = models[model_of(devices[i])];
    const int before = supply.slots;
    for (std::uint32_t slot = pool.FirstSlot(i); slot < pool.FirstSlot(i + 1); ++slot) {
      supply.slots += available.Has(slot) ? 1 : 0;
      supply.required += required.Has(slot) ? 1 : 0;
    }
    if (supply.slots == before) continue;
    ++supply.devices;
    if (policy != config::AllocationPolicy::kPacked && spread < size) ++spread;
  }
  std::erase_if(models, [&](const auto& model) {
    const Supply& has = model.second;
    return has.slots < size || has.required < required.count() || has.devices < spread;
  });
  if (models.empty()) return;
  const auto keep_models = [&] {
    available = SlotsOf(pool, available, required,
                        [&](const PoolDevice& each) { return models.contains(model_of(each)); });
  };
  keep_models();
  if (models.size() == 1) return;
  // Nothing is required then. The policy's first choice decides.
  const std::uint32_t first = ChooseShares(pool, scores, policy, 1, available, required).front();
  models = {{model_of(devices[pool.DeviceOf(first)]), {}}};
  keep_models();
}

std::vector<std::uint32_t> Choose(const DevicePool& pool, const PairScores& scores,
                                  config::AllocationPolicy policy, int size, SlotSet available,
                                  const SlotSet& required) {
  if (pool.exclusive()) return ChooseGpus(pool, scores, size, available, required);
  KeepOneModel(pool, scores, policy, size, available, required);
  return ChooseShares(pool, scores, policy, size, available, required);
}

// What a choice is worth to the pod that gets it.
struct ChoiceQuality {
  int links = 0;       // the scores of all pairs
  int neighbours = 0;  // shares of its devices that other pods have; the policy has chosen it
  std::set<int> models;

  bool IsAsGoodAs(const ChoiceQuality& other) const {
    return links >= other.links && neighbours == other.neighbours &&
           models.size() <= other.models.size();
  }
};

ChoiceQuality QualityOf(const std::vector<std::uint32_t>& chosen, const DevicePool& pool,
                        const PairScores& scores, const SlotSet& available) {
  std::set<std::size_t> devices;
  for (const std::uint32_t slot : chosen) devices.insert(pool.DeviceOf(slot));
  ChoiceQuality quality;
  for (const std::size_t i : devices) {
    const int gpu = pool.devices()[i].gpu;
    quality.models.insert(scores.Model(gpu));
    for (const std::size_t j : devices) quality.links += scores.Score(gpu, pool.devices()[j].gpu);
    for (std::uint32_t slot = pool.FirstSlot(i); slot < pool.FirstSlot(i + 1); ++slot)
      quality.neighbours += available.Has(slot) ? 0 : 1;
  }
  return quality;
}

}  // namespace

Result<std::vector<std::string>> Prefer(const DevicePool& pool, const PairScores& scores,
                                        config::AllocationPolicy policy,
                                        const PreferredRequest& request) {
  SlotSet available(pool.size());
  SlotSet required(pool.size());
  std::vector<std::string_view> unknown;
  std::vector<std::string_view> missing;
  for (const std::string_view id : request.available) {
    if (const auto slot = pool.Find(id)) {
      available.Add(*slot);
    } else {
      unknown.push_back(id);
    }
  }
  for (const std::string_view id : request.must_include) {
    if (const auto slot = pool.Find(id)) {
      required.Add(*slot);
      if (!available.Has(*slot)) missing.push_back(id);
    } else {
      unknown.push_back(id);
    }
  }
  const auto invalid = [&](const std::string& why) {
    return Error(Code::kInvalidArgument,
                 fmt::format("{}: asked for {}, {} available, {} must be included", why,
                             request.size, available.count(), required.count()));
  };
  if (!unknown.empty()) return invalid("this resource does not have " + NameSome(unknown));
  if (!missing.empty()) return invalid("must-include devices not available: " + NameSome(missing));
  if (request.size < required.count()) return invalid("fewer devices than must be included");
  if (request.size > available.count()) return invalid("too few devices available");
  if (request.size == 0) return std::vector<std::string>{};

  AvoidConcerns(pool, request.size, available, required);
  std::vector<std::uint32_t> chosen =
      Choose(pool, scores, policy, request.size, available, required);
  if (std::ranges::any_of(pool.devices(), &PoolDevice::programs_died)) {
    const SlotSet calm = SlotsOf(pool, available, required,
                                 [](const PoolDevice& each) { return !each.programs_died; });
    if (calm.count() >= request.size) {
      auto other = Choose(pool, scores, policy, request.size, calm, required);
      if (QualityOf(other, pool, scores, available)
              .IsAsGoodAs(QualityOf(chosen, pool, scores, available)))
        chosen = std::move(other);
    }
  }
  std::vector<std::string> ids;
  ids.reserve(chosen.size());
  for (const std::uint32_t slot : chosen) ids.push_back(pool.Id(slot));
  return ids;
}

}  // namespace ndp::resources
