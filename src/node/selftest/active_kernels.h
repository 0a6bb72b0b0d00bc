// The kernels of the active checks, as PTX that the driver compiles for whatever GPU there is.
// Pure.
//
// This PTX has run on a real GPU, and a test pins its digests. Run any change on a GPU again.
#pragma once

#include <array>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace ndp::selftest {

inline constexpr unsigned kThreadsOfBlock = 512;

// An operand is (random & keep) | set.
struct OperandMask {
  std::uint32_t keep = 0, set = 0;
};
using UnitRegisters = std::array<std::uint32_t, 6>;

// One kind of arithmetic. Every block of its kernel computes the same chain on random operands, and
// each thread stores a hash of its results.
struct ArithmeticUnit {
  std::string_view name;
  std::string_view ptx_version;
  int oldest_gpu = 0;                  // 75 for compute capability 7.5
  unsigned operands = 0, results = 0;  // of a round
  // One for close exponents, so that no term hides another, and one for a wide range.
  std::array<OperandMask, 2> masks;
  std::string instructions;
  // The results of a round. Null if they are not defined to the last bit, or need other threads.
  UnitRegisters (*on_processor)(const UnitRegisters& operands) = nullptr;
};
std::vector<ArithmeticUnit> ArithmeticUnits();

// run(out, info, seed, rounds, keep, set, hurt). `out` gets the hash of each thread. `info` gets
// two numbers for each block: its multiprocessor and its cycles. The multiprocessor `hurt` flips a
// bit.
std::string UnitPtx(const ArithmeticUnit& unit);

// What that kernel stores for a thread. The unit has `on_processor`.
std::uint32_t HashOnProcessor(const ArithmeticUnit& unit, std::uint32_t thread, std::uint32_t seed,
                              std::uint32_t rounds, OperandMask mask);

// run(base, cells, seed, was, now, mode, errors). Cell i holds a hash of i × kCellFactor + seed, so
// no two cells are equal. Mode 1 verifies that hash XOR `was`, 2 writes it XOR `now`, and 3 does
// both. `errors` gets the number of wrong cells and the index of one.
const char* MemoryPtx();
inline constexpr std::uint64_t kCellBytes = 16;
inline constexpr std::uint64_t kCellFactor = 0x9E3779B97F4A7C15;

}  // namespace ndp::selftest
