// How well every two GPUs of a node are connected, as one number per pair: what preferred
// allocation maximises. Made once per machine state; after that any thread may read it.
#pragma once

#include <cstddef>
#include <optional>
#include <span>
#include <vector>

#include "inventory/machine_state.h"

namespace ndp::resources {

inline constexpr int kScoreAcross = 10;

// 100 per NVLink, and for the PCIe connection 60 (same board), 50, 40, 30, 20 or 10 (across NUMA
// nodes). `ancestor` is NVML's topology level: 0 (same board), 10, 20, 30, 40 or 50.
int PairScore(int ancestor, unsigned nvlinks);

class PairScores {
 public:
  // No GPUs; every pair is "across NUMA nodes".
  PairScores() = default;
  // GPUs 0 to gpus - 1; every pair is "across NUMA nodes", and all NUMA nodes are unknown.
  explicit PairScores(int gpus);

  int gpus() const { return gpus_; }

  void Set(int a, int b, int score);
  void SetNumaNode(int gpu, std::optional<int> node);
  void SetModel(int gpu, int model);

  // 0 for a GPU and itself.
  int Score(int a, int b) const {
    if (a == b) return 0;
    if (a >= gpus_ || b >= gpus_) return kScoreAcross;
    return scores_[Cell(a, b)];
  }
  std::optional<int> NumaNode(int gpu) const {
    return gpu < gpus_ ? traits_[static_cast<std::size_t>(gpu)].numa_node : std::nullopt;
  }
  // The same number for GPUs of the same model and size.
  int Model(int gpu) const {
    return gpu < gpus_ ? traits_[static_cast<std::size_t>(gpu)].model : 0;
  }
  // False if one of them is unknown.
  bool SameNumaNode(int a, int b) const;

  // Only the scores of these GPUs, which are numbered from 0 in the new object.
  PairScores Of(std::span<const int> gpus) const;

  bool operator==(const PairScores&) const = default;

 private:
  struct Traits {
    std::optional<int> numa_node;
    int model = 0;
    bool operator==(const Traits&) const = default;
  };

  std::size_t Cell(int a, int b) const {
    return static_cast<std::size_t>(a) * static_cast<std::size_t>(gpus_) +
           static_cast<std::size_t>(b);
  }

  int gpus_ = 0;
  std::vector<int> scores_;  // gpus_ × gpus_, symmetric
  std::vector<Traits> traits_;
};

// GPUs are numbered by their position in machine.gpus. Until NVLinks have been read, the NUMA nodes
// alone count.
PairScores ScoresOf(const inventory::MachineState& machine);

}  // namespace ndp::resources
