// The part of `kubectl ndp top` about GPUs that claims share by memory. Pure, any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "doc/value.h"
#include "kubectl/print.h"
#include "report/node_report.h"

namespace ndp::kubectl {

// The sum of the pod's shares of this GPU's memory. 0 if it has none, or the whole GPU.
std::uint64_t ShareOf(const doc::Value& pod, const report::GpuReport& gpu);

class SharedGpus {
 public:
  // Only claims in `name_space` are named; empty: all.
  explicit SharedGpus(std::string name_space) : name_space_(std::move(name_space)) {}

  // `said` has the names of pods, which tell the namespace of a claim that has only a UID.
  void Add(const std::string& node, const report::NodeReport& said);

  // After the last Add.
  void SortByNode();

  // Prints nothing if no GPU is shared.
  void PrintText(std::size_t width, const Print& print) const;
  JsonList AsJson() const;

 private:
  struct Gpu {
    std::string node;
    unsigned index = 0;
    std::uint64_t memory_mib = 0, free_mib = 0, others_mib = 0;
    std::optional<report::MemoryShares> shares;  // not set if they were turned off since
    std::vector<report::ClaimMemoryReport> claims = {};
  };

  std::string name_space_;
  std::deque<Gpu> gpus_;
};

}  // namespace ndp::kubectl
