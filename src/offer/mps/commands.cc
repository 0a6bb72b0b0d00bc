#include "mps/commands.h"

#include <fmt/format.h>

#include <cmath>
#include <cstdint>
#include <cstdlib>

#include "base/text.h"

namespace ndp::mps {
namespace {

// What has limits: "" for the defaults of new servers, then the servers that run.
std::vector<std::string> Scopes(const Spec& spec, const std::vector<std::string>& servers) {
  std::vector<std::string> scopes = {""};
  if (spec.volta) scopes.insert(scopes.end(), servers.begin(), servers.end());
  return scopes;
}

// "set_default_LIMIT" or "set_LIMIT SERVER"
std::string Command(std::string_view verb, std::string_view limit, const std::string& scope) {
  return scope.empty() ? fmt::format("{}_default_{}", verb, limit)
                       : fmt::format("{}_{} {}", verb, limit, scope);
}

constexpr std::string_view kCompute = "active_thread_percentage";
constexpr std::string_view kMemory = "device_pinned_mem_limit";

// "25.0"
bool IsPercentage(std::string_view line) {
  const auto parts = Split(line, '.');
  return parts.size() == 2 && ParseUnsigned(parts[0]) && ParseUnsigned(parts[1]);
}

// "512M" or "3G"
bool IsSize(std::string_view line) {
  return (line.ends_with('M') || line.ends_with('G')) &&
         ParseUnsigned(line.substr(0, line.size() - 1));
}

// What one scope has answered. A memory limit that is not set has no line.
struct ReportedLimits {
  std::string percent;
  std::vector<std::string_view> sizes;
};

int PercentOf(const ReportedLimits& reported) {
  return static_cast<int>(std::lround(std::strtod(reported.percent.c_str(), nullptr)));
}

std::string WrongLimit(const ReportedLimits& reported, const Spec& spec) {
  if (PercentOf(reported) != spec.percent) {
    return fmt::format("the compute limit is {} % instead of {} %", reported.percent, spec.percent);
  }
  std::vector<SpecGpu> gpus = spec.gpus;
  std::erase_if(gpus, [](const SpecGpu& gpu) { return gpu.memory_mib == 0; });
  if (reported.sizes.size() != gpus.size()) {
    return fmt::format("{} of {} GPUs have a memory limit", reported.sizes.size(), gpus.size());
  }
  for (std::size_t i = 0; i < gpus.size(); ++i) {
    const std::uint64_t mib = gpus[i].memory_mib;
    const std::string_view size = reported.sizes[i];
    // From 1G on, the answer is rounded down.
    if (size == fmt::format("{}M", mib)) continue;
    if (mib >= 1024 && size == fmt::format("{}G", mib / 1024)) continue;
    return fmt::format("the memory limit of {} is {} instead of {}M", gpus[i].uuid, size, mib);
  }
  return "";
}

}  // namespace

std::string LimitCommands(const Spec& spec, const std::vector<std::string>& servers) {
  std::string commands = Command("get", kCompute, "") + "\n";  // the others may print nothing
  for (const std::string& scope : Scopes(spec, servers)) {
    commands += fmt::format("{} {}\n", Command("set", kCompute, scope), spec.percent);
    for (std::size_t i = 0; i < spec.gpus.size(); ++i) {
      const std::uint64_t mib = spec.gpus[i].memory_mib;
      if (mib > 0) commands += fmt::format("{} {} {}M\n", Command("set", kMemory, scope), i, mib);
    }
  }
  return commands;
}

std::string StatusCommands(const Spec& spec, const std::vector<std::string>& servers) {
  std::string commands;
  for (const std::string& scope : Scopes(spec, servers)) {
    commands += Command("get", kCompute, scope) + "\n";
    for (std::size_t i = 0; i < spec.gpus.size(); ++i) {
      if (spec.gpus[i].memory_mib == 0) continue;
      commands += fmt::format("{} {}\n", Command("get", kMemory, scope), i);
    }
  }
  for (const std::string& server : servers) {
    commands += fmt::format("get_server_status {0}\nget_client_list {0}\n", server);
  }
  return commands;
}

ControlStatus ParseStatus(std::string_view text, const Spec& spec,
                          const std::vector<std::string>& servers) {
  ControlStatus status{.clients = ParsePids(text)};
  std::vector<ReportedLimits> scopes;  // each begins with its percentage
  bool has_memory_limits = true;
  for (const std::string_view raw : Split(text, '\n')) {
    const std::string_view line = Trim(raw);
    if (IsPercentage(line)) scopes.push_back({.percent = std::string(line)});
    if (IsSize(line) && !scopes.empty()) scopes.back().sizes.push_back(line);
    if (line.contains("FAULT")) status.fault = true;
    if (line.contains("not found")) status.busy = true;
    if (line.starts_with("Unknown command") && line.contains(kMemory)) has_memory_limits = false;
  }
  if (scopes.empty()) {
    status.wrong_limit = "the control daemon does not report its limits";
    return status;
  }
  status.percent = PercentOf(std::ranges::min(scopes, {}, PercentOf));
  status.busy = status.busy || scopes.size() != Scopes(spec, servers).size();
  if (!has_memory_limits) {
    status.wrong_limit = fmt::format("this driver has no command {}", Command("set", kMemory, ""));
  }
  // If an answer is missing, we cannot tell to which scope the others belong.
  for (std::size_t i = 0; i < scopes.size() && !status.busy && status.wrong_limit.empty(); ++i) {
    status.wrong_limit = WrongLimit(scopes[i], spec);
    if (i == 0 || status.wrong_limit.empty()) continue;
    status.wrong_limit += " on server " + servers[i - 1];
    status.server_lacks_gpus = scopes[i].percent == scopes[0].percent && !scopes[i].sizes.empty() &&
                               scopes[i].sizes.size() < scopes[0].sizes.size();
  }
  return status;
}

std::vector<std::string> ParsePids(std::string_view text) {
  std::vector<std::string> pids;
  for (const std::string_view line : Split(text, '\n')) {
    if (ParseUnsigned(Trim(line))) pids.emplace_back(Trim(line));
  }
  return pids;
}

}  // namespace ndp::mps
