// `ndp cdi generate`: a CDI file for people, and for container runtimes that are used without the
// plugin.
#include <fmt/format.h>

#include <cstdio>

#include "base/path.h"
#include "cdi/generate.h"
#include "cdi/spec.h"
#include "cli/command.h"
#include "os/file.h"

namespace ndp::cli {
namespace {

Status GenerateCdi(const cdi::GenerateOptions& options, const std::string& format,
                   const std::string& output) {
  NDP_TRY(const cdi::Built built, cdi::GenerateSpec(options));
  for (const std::string& warning : built.warnings) fmt::print(stderr, "warning: {}\n", warning);
  for (const auto& [uuid, reason] : built.troubles) {
    fmt::print(stderr, "warning: {} is left out: {}\n", uuid, reason);
  }
  if (!built.gpu_trouble.empty()) return Error(Code::kUnavailable, built.gpu_trouble);
  const cdi::Spec* spec = built.Find(options.cdi.gpu_class);
  if (spec == nullptr) return Error(Code::kNotFound, "this machine has no usable GPU");
  // Container runtimes tell the format by the file's name.
  const bool json = format == "json" || (format.empty() && output.ends_with(".json"));
  std::string text = json ? cdi::ToJson(*spec) : cdi::ToYaml(*spec);
  if (!output.empty() && output != "-") return os::WriteNamedFile(AbsoluteFrom(output), text);
  if (json) text += '\n';
  std::fputs(text.c_str(), stdout);
  return {};
}

}  // namespace

int RunCdi(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(name,
                      "Generates Container Device Interface (CDI) files for this node's GPUs.");
  arguments.Examples({{"ndp cdi generate", "print a CDI file of all GPUs"}});
  arguments.RequireSubCommand();
  cdi::GenerateOptions options;
  std::string naming = "index";
  std::string format;
  std::string output;
  Arguments generate = arguments.SubCommand("generate", "write a CDI file of all GPUs");
  generate.Examples({{"ndp cdi generate --output /etc/cdi/nvidia.yaml",
                      "write the file where container runtimes find it"}});
  generate.Option("--format", format, "file format [the extension of --output, or yaml]",
                  {"json", "yaml"});
  generate.Option("--output", output, "file to write [standard output]");
  generate.Path("--driver-root", options.cdi.driver_root, "driver root on the host [/]");
  generate.Path("--dev-root", options.cdi.dev_root,
                "root of the device nodes on the host [the driver root if it has any, or /]");
  generate.Path("--driver-root-ctr-path", options.driver_root,
                "where this process sees the driver root [the driver root]");
  generate.Path("--host-root", options.host_root, "where this process sees /sys and /proc [/]");
  generate.Option("--device-name-strategy", naming, "names of the devices [index]",
                  {"index", "uuid", "type-index"});
  generate.Option("--nvidia-cdi-hook-path", options.cdi.hook_path,
                  "NVIDIA's hook program on the host [/usr/bin/nvidia-cdi-hook]");
  generate.Option("--vendor", options.cdi.vendor, "first part of the kind [nvidia.com]");
  generate.Option("--class", options.cdi.gpu_class, "second part of the kind [gpu]");
  generate.Flag("--no-all-device", options.no_all_device, "omit the device `all`");
  generate.List("--disable-hook", options.disabled_hooks, "hooks to omit, or `all`");
  if (const auto status = arguments.Parse(args)) return *status;
  options.cdi.naming = naming == "uuid"    ? cdi::Naming::kUuid
                       : naming == "index" ? cdi::Naming::kIndex
                                           : cdi::Naming::kTypeIndex;
  const Status done = GenerateCdi(options, format, output);
  return done.ok() ? kOk : Fail(name, done.error());
}

}  // namespace ndp::cli
