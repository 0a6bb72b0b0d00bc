// An interpreter for a small part of PTX: integer arithmetic and global memory, without branches.
// Source: NVIDIA's "Parallel Thread Execution ISA". It refuses what it does not know.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace ndp::sim {

// Of one entry, in one dimension.
class PtxKernel {
 public:
  // Nullopt if it is not valid, or has something that we cannot run.
  static std::optional<PtxKernel> Parse(std::string_view text);

  const std::string& name() const { return name_; }
  unsigned target() const { return target_; }  // 35 for sm_35

  // The bytes at an address; null if they are not all allocated.
  using Memory = std::function<std::byte*(std::uint64_t address, std::size_t size)>;
  // False after an illegal address.
  bool Run(unsigned blocks, unsigned threads, void** parameters, const Memory& memory) const;

 private:
  enum class Operation {
    kMove,
    kAdd,
    kMultiply,
    kMultiplyAdd,
    kShiftRight,
    kXor,
    kAtLeast,
    kLoad,
    kStore,
    kReturn
  };
  struct Instruction {
    Operation operation = Operation::kReturn;
    std::size_t bytes = 0;  // of its result
    std::optional<std::size_t> guard;
    std::vector<std::size_t> operands;  // places in `values_`
  };

  std::size_t Declare(const std::string& name);
  bool ParseStatement(std::vector<std::string> words);
  bool RunThread(std::vector<std::uint64_t>& values, const Memory& memory) const;

  std::string name_;
  unsigned target_ = 0;
  // Registers, parameters and constants are all places in one array.
  std::map<std::string, std::size_t> places_;
  std::vector<std::uint64_t> values_;
  std::vector<std::pair<std::size_t, std::size_t>> parameters_;  // place and bytes
  std::vector<Instruction> instructions_;
};

}  // namespace ndp::sim
