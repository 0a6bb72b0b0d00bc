#include "sim_state/mig.h"

#include <array>
#include <cstdio>
#include <functional>

namespace ndp::sim {
namespace {

// Name, number, id, compute slices, memory slices, instances, multiprocessors, copy engines,
// decoders, encoders, JPEG engines, OFA engines, MiB.
constexpr auto kA10040 = std::to_array<MigProfile>({
    {"1g.5gb", 0, 19, 1, 1, 7, 14, 1, 0, 0, 0, 0, 4864},
    {"1g.5gb+me", 7, 20, 1, 1, 1, 14, 1, 1, 0, 1, 1, 4864},
    {"1g.10gb", 9, 15, 1, 2, 4, 14, 1, 1, 0, 0, 0, 9856},
    {"2g.10gb", 1, 14, 2, 2, 3, 28, 2, 1, 0, 0, 0, 9856},
    {"3g.20gb", 2, 9, 3, 4, 2, 42, 3, 2, 0, 0, 0, 19968},
    {"4g.20gb", 3, 5, 4, 4, 1, 56, 4, 2, 0, 0, 0, 19968},
    {"7g.40gb", 4, 0, 7, 8, 1, 98, 7, 5, 0, 1, 1, 40192},
});

constexpr auto kA10080 = std::to_array<MigProfile>({
    {"1g.10gb", 0, 19, 1, 1, 7, 14, 1, 0, 0, 0, 0, 9728},
    {"1g.10gb+me", 7, 20, 1, 1, 1, 14, 1, 1, 0, 1, 1, 9728},
    {"1g.20gb", 9, 15, 1, 2, 4, 14, 1, 1, 0, 0, 0, 19968},
    {"2g.20gb", 1, 14, 2, 2, 3, 28, 2, 1, 0, 0, 0, 19968},
    {"3g.40gb", 2, 9, 3, 4, 2, 42, 3, 2, 0, 0, 0, 40192},
    {"4g.40gb", 3, 5, 4, 4, 1, 56, 4, 2, 0, 0, 0, 40192},
    {"7g.80gb", 4, 0, 7, 8, 1, 98, 7, 5, 0, 1, 1, 81152},
});

constexpr auto kA30 = std::to_array<MigProfile>({
    {"1g.6gb", 0, 14, 1, 1, 4, 14, 1, 0, 0, 0, 0, 5952},
    {"1g.6gb+me", 7, 21, 1, 1, 1, 14, 1, 1, 0, 1, 1, 5952},
    {"2g.12gb", 1, 5, 2, 2, 2, 28, 2, 2, 0, 0, 0, 12032},
    {"2g.12gb+me", 8, 6, 2, 2, 1, 28, 2, 2, 0, 1, 1, 12032},
    {"4g.24gb", 3, 0, 4, 4, 1, 56, 4, 4, 0, 1, 1, 24192},
});

constexpr auto kH100 = std::to_array<MigProfile>({
    {"1g.10gb", 0, 19, 1, 1, 7, 16, 1, 1, 0, 1, 0, 9984},
    {"1g.10gb+me", 7, 20, 1, 1, 1, 16, 1, 1, 0, 1, 1, 9984},
    {"1g.20gb", 9, 15, 1, 2, 4, 26, 1, 1, 0, 1, 0, 20096},
    {"2g.20gb", 1, 14, 2, 2, 3, 32, 2, 2, 0, 2, 0, 20096},
    {"3g.40gb", 2, 9, 3, 4, 2, 60, 3, 3, 0, 3, 0, 40448},
    {"4g.40gb", 3, 5, 4, 4, 1, 64, 4, 4, 0, 4, 0, 40448},
    {"7g.80gb", 4, 0, 7, 8, 1, 132, 8, 7, 0, 7, 1, 81152},
});

constexpr auto kH200 = std::to_array<MigProfile>({
    {"1g.18gb", 0, 19, 1, 1, 7, 16, 1, 1, 0, 1, 0, 16384},
    {"1g.18gb+me", 7, 20, 1, 1, 1, 16, 1, 1, 0, 1, 1, 16384},
    {"1g.35gb", 9, 15, 1, 2, 4, 26, 1, 1, 0, 1, 0, 33280},
    {"2g.35gb", 1, 14, 2, 2, 3, 32, 2, 2, 0, 2, 0, 33280},
    {"3g.71gb", 2, 9, 3, 4, 2, 60, 3, 3, 0, 3, 0, 71424},
    {"4g.71gb", 3, 5, 4, 4, 1, 64, 4, 4, 0, 4, 0, 71424},
    {"7g.141gb", 4, 0, 7, 8, 1, 132, 8, 7, 0, 7, 1, 143360},
});

constexpr auto kB200 = std::to_array<MigProfile>({
    {"1g.23gb", 0, 19, 1, 1, 7, 18, 2, 1, 0, 1, 0, 20992},
    {"1g.23gb+me", 7, 20, 1, 1, 1, 18, 2, 1, 0, 1, 1, 20992},
    {"1g.45gb", 9, 15, 1, 2, 4, 30, 2, 1, 0, 1, 0, 45312},
    {"2g.45gb", 1, 14, 2, 2, 3, 36, 4, 2, 0, 2, 0, 45312},
    {"3g.90gb", 2, 9, 3, 4, 2, 70, 6, 3, 0, 3, 0, 90880},
    {"4g.90gb", 3, 5, 4, 4, 1, 72, 8, 4, 0, 4, 0, 90880},
    {"7g.180gb", 4, 0, 7, 8, 1, 148, 16, 7, 0, 7, 1, 182400},
});

// We have no listing of the last three, here and above. Their figures follow from the others.
constexpr auto kGb200 = std::to_array<MigProfile>({
    {"1g.23gb", 0, 19, 1, 1, 7, 18, 2, 1, 0, 1, 0, 22528},
    {"1g.23gb+me", 7, 20, 1, 1, 1, 18, 2, 1, 0, 1, 1, 22528},
    {"1g.47gb", 9, 15, 1, 2, 4, 32, 2, 1, 0, 1, 0, 46592},
    {"2g.47gb", 1, 14, 2, 2, 3, 38, 4, 2, 0, 2, 0, 46592},
    {"3g.93gb", 2, 9, 3, 4, 2, 70, 6, 3, 0, 3, 0, 93696},
    {"4g.93gb", 3, 5, 4, 4, 1, 76, 8, 4, 0, 4, 0, 93696},
    {"7g.186gb", 4, 0, 7, 8, 1, 152, 16, 7, 0, 7, 1, 188416},
});

// The only kind with profiles for graphics, for all media engines and for none.
constexpr auto kRtxPro6000 = std::to_array<MigProfile>({
    {"1g.24gb", 0, 14, 1, 3, 4, 46, 1, 1, 1, 1, 0, 24192},
    {"1g.24gb+me", 7, 21, 1, 3, 1, 46, 1, 1, 1, 1, 1, 24192},
    {"1g.24gb+gfx", 10, 47, 1, 3, 4, 46, 1, 1, 1, 1, 0, 24192},
    {"1g.24gb+me.all", 15, 65, 1, 3, 1, 46, 1, 4, 4, 4, 1, 24192},
    {"1g.24gb-me", 13, 67, 1, 3, 4, 46, 1, 0, 0, 0, 0, 24192},
    {"2g.48gb", 1, 5, 2, 6, 2, 94, 2, 2, 2, 2, 0, 48512},
    {"2g.48gb+gfx", 11, 35, 2, 6, 2, 94, 2, 2, 2, 2, 0, 48512},
    {"2g.48gb+me.all", 16, 64, 2, 6, 1, 94, 2, 4, 4, 4, 1, 48512},
    {"2g.48gb-me", 14, 66, 2, 6, 2, 94, 2, 0, 0, 0, 0, 48512},
    {"4g.96gb", 3, 0, 4, 12, 1, 188, 4, 4, 4, 4, 1, 97408},
    {"4g.96gb+gfx", 12, 32, 4, 12, 1, 188, 4, 4, 4, 4, 1, 97408},
});

constexpr auto kModels = std::to_array<MigModel>({
    {"a100-40", 7, 8, kA10040},
    {"a100-80", 7, 8, kA10080},
    {"a30", 4, 4, kA30},
    {"h100", 7, 8, kH100},
    {"h200", 7, 8, kH200},
    {"b200", 7, 8, kB200},
    {"gb200", 7, 8, kGb200},
    {"rtx-pro-6000", 4, 12, kRtxPro6000},
});

}  // namespace

std::span<const MigModel> MigModels() { return kModels; }

std::string MigName(const Gpu& gpu, const MigDevice& device) {
  const MigProfile& profile = ProfileOf(gpu, device);
  std::string name(profile.name);
  return device.slices == profile.slices ? name : std::to_string(device.slices) + "c." + name;
}

std::vector<unsigned> PossibleStarts(const MigModel& model, const MigProfile& profile) {
  std::vector<unsigned> starts;
  const unsigned last = (model.max_devices - profile.slices) * model.unit();
  for (unsigned at = 0; at <= last; at += profile.memory_slices) {
    starts.push_back(at);
  }
  return starts;
}

// GPU instance ids form a tree over the memory slices, as the driver's do: 0 is the whole GPU, 1-2
// are halves, 3-6 quarters and 7-14 eighths. So instances that fit beside each other differ.
unsigned InstanceId(const MigModel& model, const MigProfile& profile, unsigned memory_start) {
  const unsigned size = profile.memory_slices * 8 / model.memory_slices;
  const unsigned begin = memory_start * 8 / model.memory_slices;
  if (profile.slices == 1) return 7 + begin;
  if (size >= 8) return 0;
  return size >= 4 ? 1 + begin / 4 : 3 + begin / 2;
}

std::string UuidOf(std::string_view name) {
  const std::hash<std::string> hash;
  const std::size_t a = hash(std::string(name));
  const std::size_t b = hash(std::string(name) + "#");
  char text[40];
  std::snprintf(text, sizeof text, "%08zx-%04zx-%04zx-%04zx-%012zx", a >> 32U, a >> 16U & 0xFFFFU,
                a & 0xFFFFU, b >> 48U, b & 0xFFFF'FFFF'FFFFU);
  return text;
}

}  // namespace ndp::sim
