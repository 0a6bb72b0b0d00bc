#include "compat/commands.h"

#include <fmt/format.h>

#include <cstdio>
#include <filesystem>
#include <map>

#include "args/arguments.h"
#include "args/program.h"
#include "base/text.h"
#include "compat/cdi_check.h"
#include "compat/views.h"
#include "doc/json.h"
#include "doc/yaml.h"
#include "health/probe.h"
#include "health/sample_document.h"
#include "nvml/dl_driver.h"
#include "os/host_fs.h"

namespace ndp::compat {
namespace {

doc::Value FailureDocument(const nvml::Failure& failure) {
  return doc::MapOf({{"status", failure.status}, {"call", failure.call}, {"text", failure.text}});
}

Result<doc::Value> ReadCdiSpec(const std::string& file) {
  std::error_code ignored;
  NDP_TRY(const std::string text,
          os::HostFs().Read(std::filesystem::absolute(file, ignored).string()));
  NDP_TRY(doc::Value spec, doc::ParseYaml(text).Context(file));
  NDP_TRY(CheckCdiSpec(spec).Context(file));
  return spec;
}

int ListCdiNames(const std::string& command, const std::vector<std::string>& directories) {
  int status = args::kOk;
  std::map<std::string, std::vector<std::string>> all;  // the files that define each name
  for (const std::string& directory : directories) {
    decltype(all) here;
    for (const std::string& name : os::HostFs(directory).List("/").value_or({})) {
      if (!name.ends_with(".json") && !name.ends_with(".yaml")) continue;
      const std::string file = std::filesystem::path(directory) / name;
      const auto spec = ReadCdiSpec(file);
      if (!spec.ok()) {
        status = args::Fail(command, spec.error());
        continue;
      }
      for (const doc::Value& device : spec->At("devices").items()) {
        here[spec->TextAt("kind") + "=" + device.TextAt("name")].push_back(file);
      }
    }
    for (const auto& [name, files] : here) {
      all[name] = files;
      if (files.size() == 1) continue;
      all.erase(name);
      status = args::Fail(
          command, {Code::kInvalidArgument, fmt::format("runtimes refuse {}, because it is in {}",
                                                        name, Join(files, " and "))});
    }
  }
  for (const auto& [name, files] : all) fmt::print("{}\t{}\n", name, Printable(files.front()));
  if (all.empty() && status == args::kOk)
    fmt::print(stderr, "no CDI devices in {}\n", Join(directories, ", "));
  return status;
}

}  // namespace

int RunExamine(const std::string& name, const std::vector<std::string>& args) {
  args::Arguments arguments(
      name, "Deprecated; use `ndp inventory`. Prints what health checks read of one GPU, as JSON.");
  std::string root = "/";
  std::string gpu;
  bool cheap = false;
  arguments.Required("GPU", gpu, "PCI address");
  arguments.Path("--driver-root-ctr-path", root, "where this process sees the driver root [/]");
  arguments.Flag("--cheap", cheap, "only check that it answers");
  if (const auto status = arguments.Parse(args)) return *status;
  const auto driver = nvml::DlLoader(root).Open();
  if (!driver.ok()) return args::Fail(name, driver.error());
  gpu = NormalizePciBusId(gpu).value_or(gpu);
  const auto probe =
      health::Probe(**driver, gpu, cheap ? health::Depth::kCheap : health::Depth::kFull);
  doc::Value out = health::SampleDocument(
      probe.sample, cheap || probe.failure ? nvml::GpuCounters() : (*driver)->Counters(gpu));
  out.Set("uuid", probe.uuid);
  if (probe.failure) out.Set("failure", FailureDocument(*probe.failure));
  doc::Value& failures = out.Set("failures", doc::Value::List());
  for (const nvml::Failure& each : probe.sample.failures) failures.Append(FailureDocument(each));
  fmt::print("{}\n", doc::ToJson(out));
  return args::kOk;
}

std::optional<int> RunCdi(const std::string& name, const std::vector<std::string>& args) {
  if (args.empty() || (args[0] != "list" && args[0] != "validate")) return std::nullopt;
  args::Arguments arguments(name, "Reads CDI files.");
  std::vector<std::string> directories = {"/etc/cdi", "/var/run/cdi"};
  args::Arguments list =
      arguments.SubCommand("list", "Deprecated. Lists CDI names and their files.");
  list.List("--spec-dir", directories, "directories; a later one wins [/etc/cdi,/var/run/cdi]");
  std::string file;
  arguments.SubCommand("validate", "Deprecated. Says whether a runtime would accept a file.")
      .Required("FILE", file, "a CDI file, JSON or YAML");
  if (const auto status = arguments.Parse(args)) return status;
  if (list.chosen()) return ListCdiNames(name, directories);
  const auto spec = ReadCdiSpec(file);
  if (!spec.ok()) return args::Fail(name, spec.error());
  fmt::print("{}: valid, cdiVersion {}, {} with {} devices\n", file, spec->TextAt("cdiVersion"),
             spec->TextAt("kind"), spec->At("devices").items().size());
  return args::kOk;
}

std::optional<int> RunHealth(const std::string& name, std::vector<std::string>& args,
                             const AskNode& ask) {
  const bool json = std::erase(args, "--json") > 0;
  for (std::size_t i = 0; i < args.size(); ++i) {
    if (!args[i].starts_with("--kubelet-socket")) return std::nullopt;
    if (!args[i].contains('=')) ++i;  // its value
  }
  args::Arguments arguments(name, "");
  std::string kubelet_socket;
  args::AddSocketOption(arguments, kubelet_socket);
  if (const auto status = arguments.Parse(args)) return status;
  const auto node = ask(kubelet_socket);
  if (!node.ok()) return args::Fail(name, node.error());
  fmt::print("{}", json ? doc::ToJson(HealthJson(*node), 2) + "\n" : HealthText(*node));
  return args::kOk;
}

}  // namespace ndp::compat
