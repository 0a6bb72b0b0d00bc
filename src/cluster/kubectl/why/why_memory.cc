// Why claims that ask for an amount of memory get no GPU.
#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <functional>
#include <ranges>

#include "kubectl/why/why.h"

namespace ndp::kubectl {
namespace {

constexpr std::int64_t kMiB = 1 << 20;
constexpr int kMostTries = 10'000;  // for each node

// One request of a claim.
struct Ask {
  std::string claim, class_name;
  ClassNeeds needs = ClassNeeds::kNothing;
  std::optional<std::int64_t> bytes;  // not set: a whole device
  std::string as_written;
  std::int64_t count = 1;  // of different devices
  bool tolerates = false;  // some taints

  bool HasKindOf(const SliceDevice& device) const {
    if (class_name == kMigClass) return device.is_mig;
    return !device.is_mig || (class_name != kGpuClass && needs == ClassNeeds::kNothing);
  }
  bool Selects(const SliceDevice& device) const {
    return HasKindOf(device) && (needs == ClassNeeds::kNothing ||
                                 (needs == ClassNeeds::kShares ? device.enforces_memory.has_value()
                                                               : device.enforces_memory == true));
  }
  bool MayUse(const SliceDevice& device) const { return !device.tainted || tolerates; }
  bool HasRoomOn(const SliceDevice& device) const {
    return MayUse(device) && device.MemoryFor(bytes) <= device.free_memory() &&
           (!device.claimed || device.free_memory() > 0);
  }
  std::string Text() const {
    return bytes ? fmt::format("its claim {} requests {} of GPU memory", claim, as_written)
                 : fmt::format("its claim {} requests a whole GPU", claim);
  }
};

// Of alternatives we cannot tell which one is needed, so they are left out.
std::vector<Ask> AsksOf(const PodFacts& facts) {
  std::vector<Ask> asks;
  for (const PodClaim& claim : facts.claims) {
    for (const doc::Value& request : claim.object.At("spec").At("devices").At("requests").items()) {
      const doc::Value& exactly = request.At("exactly");
      const std::string name = exactly.TextAt("deviceClassName");
      const auto needs = facts.gpu_classes.find(name);
      const bool is_known = needs != facts.gpu_classes.end();
      if ((!is_known && name != kGpuClass && name != kMigClass) ||
          exactly.At("adminAccess").AsBool() == true)
        continue;
      const std::string amount = exactly.At("capacity").At("requests").TextAt("memory");
      asks.push_back({.claim = claim.name,
                      .class_name = name,
                      .needs = is_known ? needs->second : ClassNeeds::kNothing,
                      .bytes = BytesOf(amount),
                      .as_written = amount,
                      .count = std::max<std::int64_t>(exactly.At("count").AsInt().value_or(1), 1),
                      .tolerates = !exactly.At("tolerations").items().empty()});
    }
  }
  // The search ends sooner if the large ones come first.
  std::ranges::stable_sort(asks, std::greater(),
                           [](const Ask& ask) { return ask.bytes.value_or(INT64_MAX); });
  return asks;
}

// Tries all ways to give the requests the devices of one node. If there are too many, it says that
// they fit: then the answer blames nothing.
class Packing {
 public:
  Packing(const std::vector<Ask>& asks, std::vector<SliceDevice> devices)
      : asks_(asks), devices_(std::move(devices)) {}

  bool Fits() { return Place(0, 0, 0); }

 private:
  bool Place(std::size_t next, std::int64_t placed, std::size_t from) {
    if (next == asks_.size() || ++tries_ > kMostTries) return true;
    const Ask& ask = asks_[next];
    if (placed == ask.count) return Place(next + 1, 0, 0);
    for (std::size_t i = from; std::cmp_greater_equal(devices_.size() - i, ask.count - placed);
         ++i) {
      SliceDevice& device = devices_[i];
      if (!ask.Selects(device) || !ask.HasRoomOn(device)) continue;
      const std::int64_t taken = device.MemoryFor(ask.bytes);
      device.claimed_memory += taken;
      const bool fits = Place(next, placed + 1, i + 1);
      device.claimed_memory -= taken;
      if (fits) return true;
    }
    return false;
  }

  const std::vector<Ask>& asks_;
  std::vector<SliceDevice> devices_;
  int tries_ = 0;
};

// Whether the requests would fit once the node's pods have terminated and its changes have applied.
bool FitsWhenIdle(const std::vector<Ask>& asks, const NodeGpus& node) {
  std::vector<SliceDevice> devices = node.devices;
  for (SliceDevice& device : devices) {
    device.claimed = false;
    device.claimed_memory = 0;
    device.tainted = device.tainted && !device.held && node.broken() > 0;
  }
  return node.ready && !node.cordoned && Packing(asks, std::move(devices)).Fits();
}

// In whole MiB, as the claims get it.
std::string MemoryText(std::int64_t bytes) { return QuantityText(bytes / kMiB * kMiB); }

// What the devices of all nodes have for one request.
struct Supply {
  std::int64_t largest = 0, largest_selected = 0;
  std::int64_t most_free = 0, all_free = 0;  // of those that it may use
  std::string most_free_at;
  std::int64_t of_kind = 0, selected = 0, shared = 0, tainted = 0;
  bool could_ever_fit = false, has_room = false;
  std::set<std::string> unenforced, unenforced_with_room, unshared_with_room;  // nodes

  Supply(const Ask& ask, const NodeRefs& nodes) {
    for (const NodeGpus& node : nodes) {
      for (const SliceDevice& device : node.devices) {
        if (ask.HasKindOf(device)) Add(ask, node.name, device);
      }
    }
  }

  void Add(const Ask& ask, const std::string& node, const SliceDevice& device) {
    ++of_kind;
    largest = std::max(largest, device.memory);
    if (!ask.Selects(device)) {
      const bool only_counts = device.enforces_memory == false;
      if (only_counts) unenforced.insert(node);
      if (ask.HasRoomOn(device))
        (only_counts ? unenforced_with_room : unshared_with_room).insert(node);
      return;
    }
    ++selected;
    if (device.shares_memory) ++shared;
    largest_selected = std::max(largest_selected, device.memory);
    could_ever_fit |= device.MemoryFor(ask.bytes) <= device.memory;
    has_room |= ask.HasRoomOn(device);
    if (!ask.MayUse(device)) {
      ++tainted;
      return;
    }
    all_free += device.free_memory();
    if (device.free_memory() <= most_free) return;
    most_free = device.free_memory();
    most_free_at = fmt::format("{} of node {}", device.name, node);
  }
};

// "n1 and 3 more"
std::string NodesText(const std::set<std::string>& nodes) {
  return *nodes.begin() + (nodes.size() > 1 ? fmt::format(" and {} more", nodes.size() - 1) : "");
}

Answer CannotEnforce(const Ask& ask, std::string_view what, const std::set<std::string>& nodes) {
  return {
      .text = fmt::format("{}, and only nodes that cannot enforce an amount {}", ask.Text(), what),
      .details = {fmt::format("The class {} excludes them: {}", ask.class_name, NodesText(nodes))},
      .next_step =
          "`kubectl ndp node NODE status` says what a node lacks. To use them without a limit, "
          "set the chart's value dra.unenforcedShares=true"};
}

// No text if some device has room for it. `shortage` has the step and kind for a lack of room.
Answer ExplainAsk(const Ask& ask, const Supply& supply, bool knows_used, const Answer& shortage) {
  constexpr char kTurnOn[] =
      "set the chart's value dra.memoryShares=true. It has no effect on GPUs with time-slicing or "
      "MIG; for other GPUs, `kubectl ndp node NODE status` says what is missing";
  const auto too_large = [&ask](std::string_view which, std::int64_t largest) {
    return Answer{.text = fmt::format("{}, more than any GPU{} has", ask.Text(), which),
                  .details = {fmt::format("The largest has {}", MemoryText(largest))},
                  .next_step = fmt::format(
                      "request at most {}; a share cannot span GPUs. For several GPUs, set `count`",
                      MemoryText(largest))};
  };
  if (supply.selected == 0 && supply.unenforced.empty()) {
    return {.text = fmt::format(
                "{}, but memory shares are off on all nodes, so the class {} has no GPU",
                ask.Text(), ask.class_name),
            .next_step = fmt::format("{}. Shares need Kubernetes 1.36; before that, the class {} "
                                     "gives a whole GPU with at least this much memory",
                                     kTurnOn, kGpuClass)};
  }
  if (ask.bytes > supply.largest && ask.class_name == kMigClass) {
    return {.text = ask.Text() + ", more than any MIG device has",
            .next_step = fmt::format("request at most {}, or make larger MIG devices",
                                     MemoryText(supply.largest))};
  }
  if (ask.bytes > supply.largest) return too_large("", supply.largest);
  if (supply.selected == 0) return CannotEnforce(ask, "share their GPUs", supply.unenforced);
  if (knows_used ? supply.has_room : supply.could_ever_fit) return {};
  if (!supply.unenforced_with_room.empty() && knows_used)
    return CannotEnforce(ask, "have room", supply.unenforced_with_room);
  if (!supply.could_ever_fit) return too_large(" of its class", supply.largest_selected);

  Answer answer{.text = ask.Text() + (ask.bytes ? ", and no single GPU has that much free"
                                                : ", and none is free"),
                .next_step = shortage.next_step,
                .kind = shortage.kind};
  if (ask.class_name == kMigClass) {
    answer.text = ask.Text() + ", and no MIG device of that size is free";
  } else if (supply.shared == 0) {
    answer.text = ask.Text() +
                  ", but memory shares are off: it needs a whole GPU, and none that large is free";
    answer.next_step += fmt::format(". To share GPUs, {}", kTurnOn);
  } else if (supply.most_free > 0) {
    answer.details.push_back(fmt::format("The most that one GPU has free is {}, on {}",
                                         MemoryText(supply.most_free), supply.most_free_at));
    if (ask.bytes && supply.all_free >= ask.bytes) {
      answer.details.push_back(
          fmt::format("Together the GPUs have {} free, but a share cannot span GPUs",
                      MemoryText(supply.all_free)));
    }
    answer.next_step =
        fmt::format("request at most {}, {}{}", MemoryText(supply.most_free),
                    answer.kind == Answer::Kind::kShortage ? "" : "or ", answer.next_step);
  }
  if (!supply.unshared_with_room.empty()) {
    answer.details.push_back("Nodes with a free GPU, but without memory shares: " +
                             NodesText(supply.unshared_with_room));
  }
  if (supply.tainted > 0) {
    answer.details.push_back(
        fmt::format("Devices with taints, which do not count: {}", supply.tainted));
  }
  return answer;
}

// The scheduler compares the names as they are, so one with a domain is another name.
Answer ExplainCapacityNames(const PodFacts& facts) {
  for (const PodClaim& claim : facts.claims) {
    for (const doc::Value& request : claim.object.At("spec").At("devices").At("requests").items()) {
      const doc::Value& exactly = request.At("exactly");
      if (!facts.gpu_classes.contains(exactly.TextAt("deviceClassName"))) continue;
      for (const auto& [name, line, value] : exactly.At("capacity").At("requests").entries()) {
        if (facts.fleet->capacities.empty() || facts.fleet->capacities.contains(name)) continue;
        return {.text = fmt::format("its claim {} requests the capacity {}, which no device has",
                                    claim.name, name),
                .details = {fmt::format("The devices have {}",
                                        fmt::join(facts.fleet->capacities, ", "))},
                .next_step = "recreate the claim with one of these names"};
      }
    }
  }
  return {};
}

}  // namespace

Answer ExplainMemory(const PodFacts& facts, const NodeRefs& nodes, bool refused) {
  if (Answer answer = ExplainCapacityNames(facts); !answer.text.empty()) return answer;
  const std::vector<Ask> asks = AsksOf(facts);
  const auto is_share = [](const Ask& ask) {
    return ask.bytes || ask.needs != ClassNeeds::kNothing;
  };
  if (std::ranges::none_of(asks, is_share)) return {};
  const bool waiting_helps = std::ranges::any_of(
      nodes, [&asks](const NodeGpus& node) { return FitsWhenIdle(asks, node); });
  const Answer shortage{.next_step = waiting_helps
                                         ? "wait until other pods terminate, or add a node"
                                         : StepForMoreDevices(nodes),
                        .kind = waiting_helps ? Answer::Kind::kShortage : Answer::Kind::kOther};
  for (const Ask& ask : asks) {
    const Supply supply(ask, nodes);
    if (supply.of_kind == 0) return {};
    if (!is_share(ask)) continue;
    if (Answer answer = ExplainAsk(ask, supply, facts.fleet->knows_used, shortage);
        !answer.text.empty())
      return answer;
  }
  if (!facts.fleet->knows_used) return {};
  std::int64_t usable = 0, closed = 0;
  for (const NodeGpus& node : nodes) {
    if (Packing(asks, node.devices).Fits()) ++(node.ready && !node.cordoned ? usable : closed);
  }
  if (usable + closed == 0) {
    Answer answer{
        .text = "no node has room for all that its claims request",
        .next_step = (waiting_helps ? "request less, " : "request less, or ") + shortage.next_step,
        .kind = shortage.kind};
    for (const Ask& ask : asks) {
      answer.details.push_back(
          fmt::format("Claim {}: {} of {} GPU{}", ask.claim, ask.bytes ? ask.as_written : "all",
                      ask.count == 1 ? "one" : fmt::format("each of {}", ask.count),
                      ask.count == 1 ? "" : "s"));
    }
    return answer;
  }
  if (usable == 0) {
    return {.text = "each node with enough free GPU memory is not ready or cordoned",
            .next_step = "repair or uncordon such a node, or add one; `kubectl ndp` lists them",
            .kind = Answer::Kind::kShortage};
  }
  return refused ? MayNotRunThere(usable, "GPU memory") : Answer();
}

}  // namespace ndp::kubectl
