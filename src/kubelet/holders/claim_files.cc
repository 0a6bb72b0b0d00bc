#include "holders/claim_files.h"

#include <fmt/format.h>

#include <cstdint>
#include <system_error>
#include <utility>

#include "base/text.h"
#include "doc/yaml.h"
#include "os/host_fs.h"

namespace ndp::holders {
namespace {

constexpr std::string_view kFilePrefix = "k8s.gpu.nvidia.com-claim_";
constexpr std::string_view kFileSuffix = ".yaml";  // JSON is YAML too

}  // namespace

std::string CdiNameOf(std::string_view uid, std::string_view entry) {
  return fmt::format("{}={}-{}", kClaimKind, uid, entry);
}

std::filesystem::path ClaimFile(const std::filesystem::path& directory, std::string_view uid) {
  return directory / fmt::format("{}{}{}", kFilePrefix, uid, kFileSuffix);
}

std::vector<dra::Claim> ClaimsInCdiFiles(const std::filesystem::path& directory) {
  std::vector<dra::Claim> claims;
  const os::HostFs files(directory);
  for (const std::string& file : files.List("/").value_or({})) {
    if (!file.starts_with(kFilePrefix) || !file.ends_with(kFileSuffix)) continue;
    dra::Claim claim;
    claim.uid = std::filesystem::path(file.substr(kFilePrefix.size())).stem();
    const doc::Value spec = doc::ParseYaml(files.Read(file).value_or("")).value_or({});
    for (const doc::Value& device : spec.At("devices").items()) {
      const std::string name = device.TextAt("name");
      if (!name.starts_with(claim.uid + "-")) continue;
      const std::string entry = name.substr(claim.uid.size() + 1);
      const auto mib = ParseUnsigned(device.At("annotations").TextAt(kMemoryAnnotation));
      claim.devices.push_back({.name = entry.substr(0, entry.find('.')),
                               .memory_mib = mib <= UINT32_MAX ? mib.value_or(0) : 0});
    }
    if (dra::IsUid(claim.uid)) claims.push_back(std::move(claim));
  }
  return claims;
}

Status RemoveClaimFile(const std::filesystem::path& directory, std::string_view uid) {
  const std::filesystem::path file = ClaimFile(directory, uid);
  std::error_code error;
  std::filesystem::remove(file, error);
  return error ? ErrnoError(error.value(), "remove " + file.string()) : Status();
}

}  // namespace ndp::holders
