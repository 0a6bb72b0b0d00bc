// Finds out which hooks NVIDIA's hook program on the node has. Toolkits before 1.18 fail on a hook
// that they do not know. Later ones skip it and report success. One thread.
#pragma once

#include <cstdint>
#include <filesystem>
#include <optional>
#include <set>
#include <string>
#include <tuple>

#include "cdi/options.h"
#include "nvml/driver_root.h"

namespace ndp::cdi {

inline constexpr char kMemoryLimitsHook[] = "apply-cuda-memory-limits";
inline constexpr char kCompatHook[] = "enable-cuda-compat";
inline constexpr char kLinksHook[] = "create-symlinks";
inline constexpr char kCacheHook[] = "update-ldcache";  // every toolkit with CDI has it
inline constexpr char kProfileHook[] = "update-application-profile";
inline constexpr char kHostShell[] = "/bin/sh";

struct HookProgram {
  std::set<std::string> lacks;  // hooks and flags that came with later toolkits
  bool host_has_shell = true;   // one that runs scripts
};

class HookProgramReader {
 public:
  // Empty if this process cannot see the program, or does not recognise it. Reads the file only if
  // it has changed.
  std::optional<HookProgram> Read(const nvml::DriverRoot& node, const std::string& program);

 private:
  std::tuple<std::filesystem::path, std::uintmax_t, std::filesystem::file_time_type> file_;
  std::set<std::string> lacks_;
};

// Disables the hooks that could keep containers from starting with this program.
void DisableUnknownHooks(const std::optional<HookProgram>& program, CdiOptions& options);

}  // namespace ndp::cdi
