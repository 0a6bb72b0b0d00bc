#include "cdi/hook_program.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cstring>
#include <string_view>

#include "base/path.h"
#include "os/unique_fd.h"

namespace ndp::cdi {
namespace {

// Toolkit 1.19 has added both to kCompatHook.
constexpr const char* kTegraFlags[] = {"host-cuda-version", "cuda-compat-container-root"};

// Those of the names, of at most 64 bytes, that are not in the file. Not set if it cannot be read.
std::optional<std::set<std::string>> NamesNotIn(const std::filesystem::path& file,
                                                std::set<std::string> names) {
  constexpr ssize_t kStep = 64 << 10;
  constexpr ssize_t kOverlap = 64;  // longer than any name
  const os::UniqueFd fd(open(file.c_str(), O_RDONLY | O_CLOEXEC));
  std::string block(kStep + kOverlap, '\0');
  for (off_t offset = 0; !names.empty(); offset += kStep) {
    const ssize_t size = pread(fd.get(), block.data(), block.size(), offset);
    if (size < 0) return std::nullopt;
    if (size == 0) break;
    std::erase_if(names, [&](const std::string& name) {
      return memmem(block.data(), static_cast<std::size_t>(size), name.data(), name.size()) !=
             nullptr;
    });
  }
  return names;
}

// Bottlerocket's /bin/sh is brush, which runs only a few listed programs. Other systems close their
// shell with a link.
bool HasShell(const nvml::DriverRoot& node) {
  constexpr std::string_view kNoShells[] = {"brush", "false", "true", "nologin", "null"};
  const std::string real = node.Resolve(kHostShell).value_or("");
  return node.IsExecutable(kHostShell) && std::ranges::count(kNoShells, BaseName(real)) == 0 &&
         !node.IsDirectory("/usr/libexec/brush");
}

}  // namespace

std::optional<HookProgram> HookProgramReader::Read(const nvml::DriverRoot& node,
                                                   const std::string& program) {
  // The GPU Operator and Talos install a wrapper, and the program beside it.
  auto real = node.Resolve(program + ".real");
  if (!real) real = node.Resolve(program);
  if (!real) return std::nullopt;
  const std::filesystem::path path = node.fs().Path(*real);
  std::error_code error;
  const std::uintmax_t size = std::filesystem::file_size(path, error);
  if (error) return std::nullopt;
  const std::tuple file(path, size, std::filesystem::last_write_time(path, error));
  if (file != file_) {
    // We look for the names in the file. The host's program may not run in our container, and the
    // package that has it installs no file with a version.
    auto lacks =
        NamesNotIn(path, {kCacheHook, kCompatHook, "disable-device-node-modification", kProfileHook,
                          kMemoryLimitsHook, kTegraFlags[0], kTegraFlags[1]});
    if (!lacks) return std::nullopt;
    lacks_ = *std::move(lacks);
    file_ = file;
  }
  if (lacks_.contains(kCacheHook)) return std::nullopt;
  return HookProgram{.lacks = lacks_, .host_has_shell = HasShell(node)};
}

void DisableUnknownHooks(const std::optional<HookProgram>& program, CdiOptions& options) {
  if (program) {
    for (const std::string& name : program->lacks) {
      const bool is_flag = std::ranges::count(kTegraFlags, name) > 0;
      (is_flag ? options.unknown_hook_flags : options.disabled_hooks).insert(name);
    }
  } else if (options.disabled_hooks.contains(kProfileHook)) {
    // Every working node with a toolkit before 1.18 has this setting, and would fail on a newer
    // hook.
    options.disabled_hooks.emplace(kMemoryLimitsHook);
  }
}

}  // namespace ndp::cdi
