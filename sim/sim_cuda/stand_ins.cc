#include "sim_cuda/stand_ins.h"

#include <array>
#include <bit>
#include <cmath>
#include <cstdint>
#include <cstring>
#include <vector>

#include "base/text.h"

namespace ndp::sim {
namespace {

template <typename T>
T Parameter(const StandIn::Launch& launch, std::size_t index) {
  T value{};
  std::memcpy(&value, launch.parameters[index], sizeof value);
  return value;
}

// The registers of one thread of an arithmetic kernel.
class Chain {
 public:
  Chain(std::uint32_t start, std::uint32_t keep, std::uint32_t set)
      : x_(start), keep_(keep), set_(set) {}

  void Integers() {
    const std::uint64_t a = Operand(), b = Operand();
    const std::uint32_t c = Operand();
    Fold(static_cast<std::uint32_t>(a * b + c));
    Fold(static_cast<std::uint32_t>(a * b >> 32U));
    Fold(static_cast<std::uint32_t>(std::popcount(c)));
  }
  void Floats() {
    std::array<float, 3> numbers{};
    for (float& each : numbers) each = std::bit_cast<float>(Operand());
    Fold(std::bit_cast<std::uint32_t>(std::fma(numbers[0], numbers[1], numbers[2])));
  }
  void Doubles() {
    using Halves = std::array<std::uint32_t, 2>;
    std::array<double, 3> numbers{};
    for (double& each : numbers) each = std::bit_cast<double>(Halves{Operand(), Operand()});
    const double result = std::fma(numbers[0], numbers[1], numbers[2]);
    for (const std::uint32_t half : std::bit_cast<Halves>(result)) Fold(half);
  }
  std::uint32_t hash() const { return hash_; }

 private:
  std::uint32_t Operand() {
    x_ = x_ * 747796405U + 2891336453U;
    return ((x_ >> 16U ^ x_) & keep_) | set_;
  }
  void Fold(std::uint32_t result) { hash_ = std::rotl((hash_ ^ result) * 2246822519U, 13); }

  std::uint32_t x_, keep_, set_, hash_ = 0;
};

// Only short launches of three units are exact. The others get the hashes of a single round.
std::vector<std::uint32_t> HashesOfBlock(std::string_view ptx, const StandIn::Launch& launch) {
  constexpr std::uint32_t kMostExactRounds = 1000;
  const auto seed = Parameter<std::uint32_t>(launch, 2);
  auto rounds = Parameter<std::uint32_t>(launch, 3);
  auto round = &Chain::Integers;
  if (ptx.contains("fma.rn.f32")) {
    round = &Chain::Floats;
  } else if (ptx.contains("fma.rn.f64")) {
    round = &Chain::Doubles;
  } else if (!ptx.contains("mul.hi.u32")) {
    rounds = 1;
  }
  if (rounds > kMostExactRounds) rounds = 1;
  std::vector<std::uint32_t> hashes;
  for (std::uint32_t thread = 0; thread < launch.threads; ++thread) {
    Chain chain(thread * 2654435761U + seed, Parameter<std::uint32_t>(launch, 4),
                Parameter<std::uint32_t>(launch, 5));
    for (std::uint32_t i = 0; i < rounds; ++i) (chain.*round)();
    hashes.push_back(chain.hash());
  }
  return hashes;
}

// An allocation remembers its pattern instead of its bytes.
std::optional<StandIn::Outcome> RunMemory(const StandIn::Launch& launch, const DeviceModel& device,
                                          DeviceMemory& memory) {
  constexpr std::uint64_t kBytesOfCell = 16;
  const auto number = [&](std::size_t index) { return Parameter<std::uint64_t>(launch, index); };
  const std::uint64_t cells = number(1), seed = number(2);
  const auto mode = Parameter<std::uint32_t>(launch, 5);
  const bool reads = mode != 2, writes = mode != 1;
  Allocation* allocation = memory.At(number(0));
  std::array<std::uint64_t, 2> errors{};  // their number, and the index of one
  std::byte* errors_at = memory.Bytes(number(6), sizeof errors);
  if (allocation == nullptr || cells * kBytesOfCell > allocation->size || errors_at == nullptr) {
    return std::nullopt;
  }
  std::memcpy(errors.data(), errors_at, sizeof errors);
  const std::uint64_t bad_byte = static_cast<std::uint64_t>(device.faults.bad_cell_mib) << 20U;
  const std::uint64_t bad_cell = (bad_byte - allocation->place) / kBytesOfCell;
  // A bit that is stuck shows with only one of the pattern and its inverse.
  const bool is_wrong =
      reads && device.faults.bad_cell_mib >= 0 && bad_cell < cells && number(3) != 0;
  if (is_wrong) errors = {errors[0] + 1, bad_cell};
  if (reads && allocation->pattern != CellPattern{cells, seed, number(3)})
    errors = {errors[0] + cells, 0};
  if (writes) allocation->pattern = {cells, seed, number(4)};
  std::memcpy(errors_at, errors.data(), sizeof errors);
  const auto bytes = static_cast<double>(cells * kBytesOfCell * (reads && writes ? 2 : 1));
  return StandIn::Outcome{
      bytes / device.memory_bytes_per_second() * 100 / device.faults.memory_speed, is_wrong};
}

}  // namespace

std::optional<StandIn> StandIn::For(std::string_view ptx) {
  constexpr std::string_view kTarget = ".target sm_";
  StandIn kernel;
  kernel.tests_memory_ = ptx.contains(".entry run(.param .u64 base, .param .u64 cells,");
  const bool is_arithmetic = ptx.contains(".entry run(.param .u64 out, .param .u64 info,");
  if (!ptx.contains(kTarget) || (!is_arithmetic && !kernel.tests_memory_)) return std::nullopt;
  kernel.ptx_ = ptx;
  ptx.remove_prefix(ptx.find(kTarget) + kTarget.size());
  const auto target = ParseWhole<unsigned>(ptx.substr(0, ptx.find('\n')), 10);
  if (!target) return std::nullopt;
  kernel.target_ = *target;
  return kernel;
}

bool StandIn::IsMeantBy(const CudaFaults& faults) const {
  return !tests_memory_ && ptx_.contains(faults.instruction);
}

std::optional<StandIn::Outcome> StandIn::Run(const Launch& launch, const DeviceModel& device,
                                             DeviceMemory& memory) const {
  return tests_memory_ ? RunMemory(launch, device, memory) : RunArithmetic(launch, device, memory);
}

std::optional<StandIn::Outcome> StandIn::RunArithmetic(const Launch& launch,
                                                       const DeviceModel& device,
                                                       DeviceMemory& memory) const {
  constexpr double kSecondsOfRound = 0.15e-6;  // of a block
  const std::vector<std::uint32_t> right = HashesOfBlock(ptx_, launch);
  std::vector<std::uint32_t> wrong = right;
  for (std::uint32_t& hash : wrong) hash ^= 1U;
  using Info = std::array<std::uint32_t, 2>;  // the multiprocessor and its cycles
  const std::size_t size = right.size() * sizeof(std::uint32_t);
  std::byte* hashes = memory.Bytes(Parameter<std::uint64_t>(launch, 0), launch.blocks * size);
  std::byte* infos =
      memory.Bytes(Parameter<std::uint64_t>(launch, 1), launch.blocks * sizeof(Info));
  if (hashes == nullptr || infos == nullptr) return std::nullopt;
  const int faulty =
      IsMeantBy(device.faults) ? device.faults.wrong_multiprocessor : CudaFaults::kNone;
  const double waves = std::ceil(static_cast<double>(launch.blocks) / device.multiprocessors);
  Outcome outcome{waves * Parameter<std::uint32_t>(launch, 3) * kSecondsOfRound * 100 /
                  device.faults.compute_speed};
  for (unsigned block = 0; block < launch.blocks; ++block) {
    // As on a GPU, the number of a block is not that of its multiprocessor.
    const Info info{(launch.blocks - 1 - block) % device.multiprocessors, 0};
    const bool is_wrong = faulty == CudaFaults::kAll || static_cast<int>(info[0]) == faulty;
    outcome.was_wrong |= is_wrong;
    std::memcpy(hashes + block * size, (is_wrong ? wrong : right).data(), size);
    std::memcpy(infos + block * sizeof info, info.data(), sizeof info);
  }
  return outcome;
}

}  // namespace ndp::sim
