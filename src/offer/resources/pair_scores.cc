#include "resources/pair_scores.h"

#include "base/result.h"
#include "resources/models.h"

namespace ndp::resources {

int PairScore(int ancestor, unsigned nvlinks) {
  const bool known = ancestor >= 0 && ancestor <= 50 && ancestor % 10 == 0;
  return (known ? 60 - ancestor : kScoreAcross) + 100 * static_cast<int>(nvlinks);
}

PairScores::PairScores(int gpus)
    : gpus_(gpus),
      scores_(static_cast<std::size_t>(gpus) * static_cast<std::size_t>(gpus), kScoreAcross),
      traits_(static_cast<std::size_t>(gpus)) {}

void PairScores::Set(int a, int b, int score) {
  NDP_CHECK(a >= 0 && b >= 0 && a < gpus_ && b < gpus_ && a != b);
  scores_[Cell(a, b)] = score;
  scores_[Cell(b, a)] = score;
}

void PairScores::SetNumaNode(int gpu, std::optional<int> node) {
  NDP_CHECK(gpu >= 0 && gpu < gpus_);
  traits_[static_cast<std::size_t>(gpu)].numa_node = node;
}

void PairScores::SetModel(int gpu, int model) {
  NDP_CHECK(gpu >= 0 && gpu < gpus_);
  traits_[static_cast<std::size_t>(gpu)].model = model;
}

bool PairScores::SameNumaNode(int a, int b) const {
  return NumaNode(a) && NumaNode(a) == NumaNode(b);
}

PairScores PairScores::Of(std::span<const int> gpus) const {
  PairScores part(static_cast<int>(gpus.size()));
  for (std::size_t a = 0; a < gpus.size(); ++a) {
    for (std::size_t b = 0; b < a; ++b) {
      part.scores_[a * gpus.size() + b] = part.scores_[b * gpus.size() + a] =
          Score(gpus[a], gpus[b]);
    }
  }
  return part;
}

PairScores ScoresOf(const inventory::MachineState& machine) {
  PairScores scores(static_cast<int>(machine.gpus.size()));
  for (int a = 0; a < scores.gpus(); ++a) {
    const inventory::Gpu& gpu = machine.gpus[static_cast<std::size_t>(a)];
    scores.SetNumaNode(a, gpu.numa_node);
    scores.SetModel(a, ModelOf(gpu, machine));
    for (int b = 0; b < a; ++b) {
      inventory::Links::Pair link = {.ancestor = scores.SameNumaNode(a, b) ? 40 : 50};
      if (machine.links != nullptr) {
        const auto it =
            machine.links->pairs.find({gpu.uuid, machine.gpus[static_cast<std::size_t>(b)].uuid});
        if (it != machine.links->pairs.end()) link = it->second;
      }
      scores.Set(a, b, PairScore(link.ancestor, link.nvlinks));
    }
  }
  return scores;
}

}  // namespace ndp::resources
