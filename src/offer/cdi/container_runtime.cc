#include "cdi/container_runtime.h"

#include <algorithm>
#include <cstdint>
#include <iterator>
#include <utility>

#include "base/path.h"
#include "base/text.h"
#include "cdi/toml.h"
#include "doc/json.h"

namespace ndp::cdi {
namespace {

using nvml::DriverRoot;
using Release = std::pair<std::uint64_t, std::uint64_t>;

// {2, 1} of "v2.1.4-k3s1". Not set if it has another form.
std::optional<Release> ReleaseOf(std::string_view version) {
  if (version.starts_with('v')) version.remove_prefix(1);
  const std::vector<std::string_view> parts = Split(version, '.');
  if (parts.size() < 2) return std::nullopt;
  const auto first = ParseUnsigned(parts[0]), second = ParseUnsigned(parts[1]);
  if (!first || !second) return std::nullopt;
  return Release(*first, *second);
}

void SetDirectories(const doc::Value& list, ContainerRuntime& runtime) {
  if (!list.is_list()) return;
  std::vector<std::string>& directories = runtime.cdi_directories.emplace();
  for (const doc::Value& each : list.items()) directories.push_back(each.Text());
}

// A handler is what a RuntimeClass names.
void AddHandler(const std::string& name, const std::string& program, ContainerRuntime& runtime) {
  if (name.contains("nvidia") || program.contains("nvidia")) runtime.has_nvidia = Fact::kYes;
  if (name.contains("crun") || BaseName(program).contains("crun")) runtime.has_crun = Fact::kYes;
  if (program.contains("nvidia") && (name == "nvidia" || runtime.nvidia_program.empty())) {
    runtime.nvidia_program = program;
  }
}

// CRI does not promise the form of `config`, so what is missing stays unseen.
void ReadContainerd(const CriAnswer& answer, ContainerRuntime& runtime) {
  const std::optional<Release> release = ReleaseOf(answer.version);
  runtime.is_too_old = release && *release < Release(1, 7);
  runtime.reads_new_cdi = release >= Release(2, 0);
  const doc::Value config = doc::ParseJson(answer.config).value_or({});
  SetDirectories(config.At("cdiSpecDirs"), runtime);
  if (const std::optional<bool> is_on = config.At("enableCDI").AsBool()) {
    runtime.cdi = FactOf(*is_on);
  } else if (runtime.is_too_old) {
    runtime.cdi = Fact::kNo;
  } else if (runtime.cdi_directories && config.At("enableCDI").is_null() && runtime.reads_new_cdi) {
    runtime.cdi = Fact::kYes;  // newer versions have no switch
  }

  const doc::Value& handlers = config.At("containerd").At("runtimes");
  const std::string usual = config.At("containerd").TextAt("defaultRuntimeName");
  if (!handlers.At(usual).is_map()) return;
  runtime.has_nvidia = runtime.has_crun = Fact::kNo;
  for (const auto& each : handlers.entries()) {
    AddHandler(each.key, each.value.At("options").TextAt("BinaryName"), runtime);
  }
  const std::string program = handlers.At(usual).At("options").TextAt("BinaryName");
  if (program.contains("nvidia")) runtime.nvidia_program = program;
  runtime.nvidia_is_default = FactOf(program.contains("nvidia") || usual.contains("nvidia"));
  runtime.uses_crun = BaseName(program) == "crun";
}

// Most versions do not tell their settings, so those come from the files. An error if one cannot
// be read.
Result<ContainerRuntime> WithCrioFiles(const DriverRoot& node, ContainerRuntime runtime) {
  std::vector<std::string> files = node.Glob("/etc/crio/crio.conf");
  std::ranges::move(node.Glob("/etc/crio/crio.conf.d/*"), std::back_inserter(files));
  runtime.cdi_directories = std::vector<std::string>{"/etc/cdi", "/var/run/cdi"};
  runtime.has_nvidia = runtime.has_crun = Fact::kNo;
  std::string usual = runtime.reads_new_cdi ? "crun" : "runc";  // both came with 1.31
  for (const std::string& file : files) {
    NDP_TRY(const std::string text, node.Read(file));
    NDP_TRY(const doc::Value document, ParseToml(text));
    const doc::Value& settings = document.At("crio").At("runtime");
    SetDirectories(settings.At("cdi_spec_dirs"), runtime);
    usual = settings.At("default_runtime").AsString().value_or(usual);
    for (const auto& each : settings.At("runtimes").entries()) {
      AddHandler(each.key, each.value.TextAt("runtime_path"), runtime);
    }
  }
  runtime.uses_crun = usual == "crun";
  if (usual != "runc") runtime.has_crun = Fact::kYes;  // NVIDIA's runtime may call it too
  // An OCI hook works with every runtime, and may be in any directory. So we never say no.
  runtime.has_oci_hook = !node.Glob("/usr/share/containers/oci/hooks.d/*nvidia*").empty() ||
                         !node.Glob("/run/containers/oci/hooks.d/*nvidia*").empty();
  if (runtime.has_oci_hook) runtime.has_nvidia = Fact::kYes;
  if (runtime.has_oci_hook || usual.contains("nvidia")) runtime.nvidia_is_default = Fact::kYes;
  return runtime;
}

}  // namespace

bool HasRuntimeSocket(const DriverRoot& root) {
  return std::ranges::any_of(kRuntimeSockets, [&root](std::string_view socket) {
    return root.Resolve(socket).has_value();
  });
}

Result<ContainerRuntime> AskRuntime(const DriverRoot& node, const ContainerRuntime& last,
                                    const AskCri& ask) {
  const auto ask_at = [&](std::string_view socket) -> Result<CriAnswer> {
    const auto file = node.Locate(socket);
    return file ? ask(*file) : Error(Code::kUnsupported, "there is no socket");
  };
  for (const std::string_view socket : kRuntimeSockets) {
    const Result<CriAnswer> answer = ask_at(socket);
    if (!answer.ok()) {
      if (answer.error().code() == Code::kUnsupported && socket != last.socket) continue;
      return Error(Code::kUnavailable, std::string(socket) + " does not answer");
    }
    ContainerRuntime runtime{.name = "the container runtime", .socket = std::string(socket)};
    if (answer->name == "containerd") {
      runtime.name = answer->name;
      ReadContainerd(*answer, runtime);
    } else if (answer->name == "docker") {
      runtime.name = "Docker";
    } else if (answer->name == "cri-o" && !ask_at(*std::rbegin(kRuntimeSockets)).ok()) {
      // If containerd answered too, we could not tell which one the kubelet uses.
      runtime.name = "CRI-O";
      if (ReleaseOf(answer->version) >= Release(1, 27)) runtime.cdi = Fact::kYes;
      runtime.reads_new_cdi = ReleaseOf(answer->version) >= Release(1, 31);
      runtime = WithCrioFiles(node, runtime).value_or(last.socket == socket ? last : runtime);
    }
    runtime.nvidia_was_default = last.nvidia_was_default || runtime.nvidia_is_default == Fact::kYes;
    return runtime;
  }
  return Error(Code::kNotFound, "no known socket serves CRI");
}

Fact CdiByVersion(std::string_view version) {
  if (version.starts_with("cri-o://")) return Fact::kYes;
  constexpr std::string_view kPrefix = "containerd://";
  if (!version.starts_with(kPrefix)) return Fact::kUnseen;
  const std::optional<Release> release = ReleaseOf(version.substr(kPrefix.size()));
  if (!release || *release == Release(1, 7)) return Fact::kUnseen;
  return FactOf(*release > Release(1, 7));
}

}  // namespace ndp::cdi
