#include "cdi/discovery.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "cdi/hook_program.h"

namespace ndp::cdi {
namespace {

// The group that a process must be in to open the node, if not everybody may read and write it.
void AddGroup(const CdiOptions& options, const DeviceNode& node, Edits& edits) {
  if (options.has(config::CdiFeature::kNoAdditionalGidsForDeviceNodes)) return;
  constexpr unsigned kAllReadWrite = 06;
  const bool for_all = (node.file_mode & kAllReadWrite) == kAllReadWrite;
  if (node.gid != 0 && node.file_mode != 0 && !for_all) edits.additional_gids.push_back(node.gid);
}

// With `flag` before each value; no hook if there are no values.
void AddListHook(const Discovery& discovery, std::string_view name, const char* flag,
                 const std::vector<std::string>& values, Edits& edits) {
  std::vector<std::string> args;
  for (const std::string& value : values) {
    args.emplace_back(flag);
    args.push_back(value);
  }
  if (!args.empty()) AddHook(discovery, name, std::move(args), edits);
}

// Hooks that follow each other share a shell, because each process delays the container's start.
// The script names only positions in its arguments, so nothing needs quoting.
void AddIgnoringFailure(const Hook& hook, std::vector<Hook>& hooks) {
  // The program is written in Go, and starts faster if it sets up only one processor.
  const std::string start = fmt::format("export GOMAXPROCS=1\n{}", kReadState);
  constexpr std::size_t kScript = 2, kName = 3;  // in "sh -c SCRIPT NAME"
  if (hooks.empty() || !hooks.back().args.at(kScript).starts_with(start)) {
    hooks.push_back({.path = kHostShell, .args = {"sh", "-c", start, "ndp"}});
  }
  std::vector<std::string>& args = hooks.back().args;
  args[kScript] += R"(printf %s "$state" |)";
  for (std::size_t i = 0; i < hook.args.size(); ++i) {
    args[kScript] += fmt::format(R"( "${{{}}}")", args.size() - kName);
    args.push_back(i == 0 ? hook.path : hook.args[i]);
  }
  args[kScript] += " || true\n";
}

}  // namespace

std::string HostPath(const Discovery& discovery, std::string_view path) {
  const std::string& root = discovery.options().driver_root;
  // If the host's root is the driver's, links mean the same to everybody.
  if (CleanPath(root) == "/") return CleanPath(path);
  return JoinPath(root, discovery.driver().Followable(path));
}

void AddMount(const Discovery& discovery, std::string_view path, Edits& edits,
              std::string_view container_path) {
  edits.mounts.push_back(
      {.host_path = HostPath(discovery, path),
       .container_path = std::string(container_path.empty() ? path : container_path)});
}

Status AddDeviceNode(const Discovery& discovery, const std::string& path, Edits& edits) {
  NDP_TRY(const os::DeviceNode found, discovery.devices().Device(path));
  const CdiOptions& options = discovery.options();
  DeviceNode node{.path = path,
                  .host_path = JoinPath(options.dev_root, path),
                  .major = found.major,
                  .minor = found.minor,
                  .file_mode = found.mode,
                  .permissions = "rwm",
                  .gid = found.gid};
  if (node.host_path == node.path && !options.explicit_host_paths) node.host_path.clear();
  AddGroup(options, node, edits);
  edits.device_nodes.push_back(std::move(node));
  return {};
}

void AddExistingNodes(const Discovery& discovery, const std::vector<std::string>& paths,
                      Edits& edits) {
  for (const std::string& path : paths) static_cast<void>(AddDeviceNode(discovery, path, edits));
}

void AddControlNodes(const Discovery& discovery, Edits& edits) {
  AddExistingNodes(
      discovery,
      {"/dev/nvidia-modeset", "/dev/nvidia-uvm-tools", "/dev/nvidia-uvm", "/dev/nvidiactl"}, edits);
}

std::vector<std::string> GlobDevices(const Discovery& discovery, std::string_view directory,
                                     std::string_view pattern) {
  if (!pattern.contains('*')) return {JoinPath(directory, pattern)};
  std::vector<std::string> found;
  for (const std::string& name : discovery.devices().Devices(directory)) {
    if (WildcardMatch(pattern, name) && IsPrintablePath(name)) {
      found.push_back(JoinPath(directory, name));
    }
  }
  return found;
}

Hook MakeHook(const CdiOptions& options, std::string_view name, std::vector<std::string> args) {
  Hook hook{.path = options.hook_path, .args = {std::string(BaseName(options.hook_path))}};
  // nvidia-ctk has more sub-commands than hooks.
  if (hook.args[0] == "nvidia-ctk") hook.args.emplace_back("hook");
  hook.args.emplace_back(name);
  hook.args.insert(hook.args.end(), args.begin(), args.end());
  return hook;
}

Hook InScript(const Hook& hook, const std::string& script, const std::vector<std::string>& args) {
  Hook shell{.path = kHostShell,
             .args = {"sh", "-c", script, "ndp"},
             .in_host_namespace = hook.in_host_namespace};
  shell.args.insert(shell.args.end(), args.begin(), args.end());
  shell.args.push_back(hook.path);
  shell.args.insert(shell.args.end(), hook.args.begin() + 1, hook.args.end());
  return shell;
}

void AddHook(const Discovery& discovery, std::string_view name, std::vector<std::string> args,
             Edits& edits) {
  const CdiOptions& options = discovery.options();
  for (const std::string& flag : options.unknown_hook_flags) {
    const auto is_it = [&flag](const std::string& arg) { return arg.starts_with("--" + flag); };
    if (std::ranges::any_of(args, is_it)) return;
  }
  if (!options.uses_hook(name)) return;
  const Hook hook = MakeHook(options, name, std::move(args));
  if (options.hooks_may_fail) return AddIgnoringFailure(hook, edits.hooks);
  edits.hooks.push_back(hook);
}

void AddSymlinkHook(const Discovery& discovery, const std::vector<std::string>& links,
                    Edits& edits) {
  AddListHook(discovery, kLinksHook, "--link", links, edits);
}

std::string SymlinkArg(std::string_view target, std::string_view path) {
  return fmt::format("{}::{}", target, path);
}

void AddLdcacheHook(const Discovery& discovery, const std::vector<std::string>& files,
                    Edits& edits) {
  std::vector<std::string> directories;
  for (const std::string& file : files) {
    const std::string_view name = BaseName(file);
    if (!name.starts_with("lib") || name.size() < 4) continue;
    const std::string_view rest = name.substr(4);  // "lib" needs one more character
    if (WildcardMatch("*.so", rest) || WildcardMatch("*.so.*", rest)) {
      AppendOnce(directories, std::string(ParentPath(file)));
    }
  }
  AddListHook(discovery, "update-ldcache", "--folder", directories, edits);
}

}  // namespace ndp::cdi
