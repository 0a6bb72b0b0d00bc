#include "mps/compute_mode.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <optional>

#include "base/text.h"
#include "os/file.h"
#include "os/host_fs.h"

namespace ndp::mps {
namespace {

Status Remember(const std::filesystem::path& file, const std::set<std::string>& gpus) {
  if (gpus.empty()) {
    std::error_code ignored;
    std::filesystem::remove(file, ignored);
    return {};
  }
  NDP_TRY(os::AtomicWriteFile(file, fmt::format("{}\n", fmt::join(gpus, "\n")), {.sync = true}));
  return {};
}

}  // namespace

Status SetExclusive(nvml::Driver& driver, const std::filesystem::path& file,
                    const std::set<std::string>& gpus) {
  std::set<std::string> changed = gpus;
  const std::string before =
      os::HostFs(file.parent_path()).Read(file.filename().string()).value_or("");
  for (const std::string_view gpu : Split(before, '\n')) {
    if (!gpu.empty()) changed.emplace(gpu);
  }
  if (changed.empty()) return {};
  NDP_TRY(Remember(file, changed));
  std::set<std::string> left = gpus;
  std::optional<Error> error;
  for (const std::string& gpu : changed) {
    const bool exclusive = gpus.contains(gpu);
    const auto set = driver.SetComputeMode(
        gpu, exclusive ? nvml::ComputeMode::kExclusiveProcess : nvml::ComputeMode::kDefault);
    // A GPU that was removed has no mode to give back.
    if (set || set.error().unsupported() || (!exclusive && set.error().status == nvml::kNotFound)) {
      continue;
    }
    left.insert(gpu);
    if (!error) error = set.error().ToError().WithContext("set the compute mode of GPU " + gpu);
  }
  NDP_TRY(Remember(file, left));
  return error ? Status(*error) : Status();
}

}  // namespace ndp::mps
