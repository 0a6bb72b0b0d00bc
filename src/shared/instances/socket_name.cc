#include "instances/socket_name.h"

#include <fmt/format.h>

#include <algorithm>

namespace ndp::instances {
namespace {

constexpr std::string_view kPrefix = "nvidia-";
constexpr std::string_view kSuffix = ".sock";
constexpr std::size_t kDigits = 8;
constexpr std::string_view kDraPrefix = "ndp-dra-";
constexpr std::string_view kHiddenDraPrefix = ".ndp-waits-";
// NVIDIA's socket begins with the name of the driver.
constexpr std::string_view kOtherDriverPrefix = "gpu.nvidia.com";

// What is between prefix and suffix; empty if the name has another form.
std::string_view Stem(std::string_view file) {
  if (!file.starts_with(kPrefix) || !file.ends_with(kSuffix)) return {};
  if (file.size() <= kPrefix.size() + kSuffix.size()) return {};
  file.remove_prefix(kPrefix.size());
  file.remove_suffix(kSuffix.size());
  return file;
}

// "-5f3a90c1", lower case as we write it.
bool EndsWithNumber(std::string_view stem) {
  if (stem.size() < kDigits + 2) return false;
  const std::string_view tail = stem.substr(stem.size() - kDigits);
  return stem[stem.size() - kDigits - 1] == '-' && std::ranges::all_of(tail, [](char c) {
           return (c >= '0' && c <= '9') || (c >= 'a' && c <= 'f');
         });
}

// "gpu" of "nvidia.com/gpu".
std::string_view SocketStem(std::string_view resource) {
  return resource.substr(resource.find('/') + 1);  // npos + 1 is 0
}

}  // namespace

std::string FixedSocketName(std::string_view resource) {
  return fmt::format("{}{}{}", kPrefix, SocketStem(resource), kSuffix);
}

std::string RegistrationSocketName(std::string_view resource, std::uint32_t number) {
  return fmt::format("{}{}-{:08x}{}", kPrefix, SocketStem(resource), number, kSuffix);
}

std::string DraSocketName(bool hidden, std::uint32_t number) {
  return hidden ? fmt::format("{}{:08x}", kHiddenDraPrefix, number)
                : fmt::format("{}{:08x}{}", kDraPrefix, number, kSuffix);
}

SocketKind KindOfDraSocket(std::string_view file) {
  if (file.starts_with(kHiddenDraPrefix)) return SocketKind::kDraHidden;
  if (!file.ends_with(kSuffix)) return SocketKind::kForeign;
  if (file.starts_with(kDraPrefix)) return SocketKind::kDraShown;
  return file.starts_with(kOtherDriverPrefix) ? SocketKind::kOtherDraDriver : SocketKind::kForeign;
}

bool IsPluginSocket(std::string_view file) { return !Stem(file).empty(); }

bool IsRegistrationSocket(std::string_view file) { return EndsWithNumber(Stem(file)); }

bool IsGpuPluginSocket(std::string_view file) {
  const std::string_view stem = Stem(file);
  return EndsWithNumber(stem) || stem == "gpu" || stem.starts_with("gpu.") ||
         stem.starts_with("mig-");
}

bool ServesResource(std::string_view file, std::string_view resource) {
  const std::string_view stem = Stem(file);
  const std::string_view base = SocketStem(resource);
  if (stem == base) return true;
  return EndsWithNumber(stem) && stem.substr(0, stem.size() - kDigits - 1) == base;
}

}  // namespace ndp::instances
