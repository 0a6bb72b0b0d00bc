#include "cdi/spec.h"

#include <absl/strings/str_replace.h>

#include <algorithm>
#include <cctype>
#include <utility>

#include "doc/fields.h"
#include "doc/json.h"
#include "doc/yaml.h"

namespace ndp::cdi {
namespace {

using doc::Value;

template <typename T>
void AppendAll(std::vector<T>& to, const std::vector<T>& from) {
  to.insert(to.end(), from.begin(), from.end());
}

template <typename T>
bool Contains(const std::vector<T>& entries, const T& entry) {
  return std::ranges::find(entries, entry) != entries.end();
}

// Keeps the first of equal entries, and none that `common` has.
template <typename T>
void DropRepeats(std::vector<T>& entries, const std::vector<T>& common) {
  std::vector<T> kept;
  for (T& entry : entries) {
    if (!Contains(common, entry) && !Contains(kept, entry)) kept.push_back(std::move(entry));
  }
  entries = std::move(kept);
}

void DropRepeats(Edits& edits, const Edits& common) {
  DropRepeats(edits.env, common.env);
  DropRepeats(edits.device_nodes, common.device_nodes);
  DropRepeats(edits.hooks, common.hooks);
  DropRepeats(edits.mounts, common.mounts);
}

bool IsDigit(char c) { return c >= '0' && c <= '9'; }

// Directories come before what is in them, so that mounts do not hide each other.
bool PathLess(const std::string& a, const std::string& b) {
  const auto slashes_a = std::ranges::count(a, '/');
  const auto slashes_b = std::ranges::count(b, '/');
  return slashes_a != slashes_b ? slashes_a < slashes_b : a < b;
}

void Sort(Edits& edits) {
  std::ranges::stable_sort(edits.device_nodes, PathLess, &DeviceNode::path);
  std::ranges::stable_sort(edits.mounts, PathLess, &Mount::container_path);
  std::ranges::sort(edits.additional_gids);
  const auto repeats = std::ranges::unique(edits.additional_gids);
  edits.additional_gids.erase(repeats.begin(), repeats.end());
}

void SimplifyDevices(Spec& spec) {
  for (Device& device : spec.devices) {
    DropRepeats(device.edits, {});
    Edits own = device.edits;
    own.additional_gids.clear();
    DropRepeats(own, spec.edits);
    if (!own.empty()) {  // runtimes refuse a device without edits of its own
      own.additional_gids = std::move(device.edits.additional_gids);
      device.edits = std::move(own);
    }
    Sort(device.edits);
  }
  std::ranges::stable_sort(spec.devices, {}, &Device::name);
}

std::string MinimumVersion(const Spec& spec) {
  std::string version = "0.3.0";
  const auto need = [&version](bool used, const char* since) {
    if (used && version < since) version = since;
  };
  const auto need_for = [&need](const Edits& edits) {
    for (const DeviceNode& node : edits.device_nodes) need(!node.host_path.empty(), "0.5.0");
    need(!edits.additional_gids.empty(), "0.7.0");
  };
  need_for(spec.edits);
  need(spec.kind.find('.', spec.kind.find('/')) != std::string::npos, "0.6.0");
  for (const Device& device : spec.devices) {
    need_for(device.edits);
    need(IsDigit(device.name[0]), "0.5.0");
    need(!device.annotations.empty(), "0.6.0");
  }
  return version;
}

struct SpecFormat {
  template <typename T>
  static void IfAny(auto& io, std::string_view key, const T& value) {
    io(key, value, value != T());
  }

  static void Fields(auto& io, const DeviceNode& node) {
    io("path", node.path);
    IfAny(io, "hostPath", node.host_path);
    IfAny(io, "major", node.major);
    IfAny(io, "minor", node.minor);
    IfAny(io, "fileMode", node.file_mode);
    IfAny(io, "permissions", node.permissions);
    IfAny(io, "gid", node.gid);
  }

  static void Fields(auto& io, const Hook& hook) {
    io("hookName", hook.in_host_namespace ? "createRuntime" : "createContainer");
    io("path", hook.path);
    io("args", hook.args);
    io("env", doc::Names{"NVIDIA_CTK_DEBUG=false"});
  }

  static void Fields(auto& io, const Mount& mount) {
    io("hostPath", mount.host_path);
    io("containerPath", mount.container_path);
    io("options", mount.socket ? doc::Names{"nosuid", "nodev", "rbind", "rprivate", "noexec"}
                               : doc::Names{"ro", "nosuid", "nodev", "rbind", "rprivate"});
  }

  static void Fields(auto& io, const Edits& edits) {
    IfAny(io, "env", edits.env);
    IfAny(io, "deviceNodes", edits.device_nodes);
    IfAny(io, "hooks", edits.hooks);
    IfAny(io, "mounts", edits.mounts);
    IfAny(io, "additionalGids", edits.additional_gids);
  }

  static void Fields(auto& io, const Device& device) {
    io("name", device.name);
    IfAny(io, "annotations", device.annotations);
    io("containerEdits", device.edits);
  }

  static void FieldsBeforeEdits(auto& io, const Spec& spec) {
    io("cdiVersion", MinimumVersion(spec));
    io("kind", spec.kind);
    io("devices", spec.devices);
  }

  static void Fields(auto& io, const Spec& spec) {
    FieldsBeforeEdits(io, spec);
    io("containerEdits", spec.edits);
  }
};

}  // namespace

void Edits::Append(const Edits& other) {
  AppendAll(env, other.env);
  AppendAll(device_nodes, other.device_nodes);
  AppendAll(hooks, other.hooks);
  AppendAll(mounts, other.mounts);
  AppendAll(additional_gids, other.additional_gids);
}

const Device* Spec::Find(std::string_view name) const {
  const auto found = std::ranges::find(devices, name, &Device::name);
  return found == devices.end() ? nullptr : &*found;
}

bool IsValidName(std::string_view name, bool of_device) {
  const auto is_letter_or_digit = [](unsigned char c) { return std::isalnum(c) != 0; };
  const std::string_view others = of_device ? "._-:" : "._-";
  return !name.empty() && is_letter_or_digit(name.front()) && is_letter_or_digit(name.back()) &&
         (of_device || !IsDigit(name.front())) && std::ranges::all_of(name, [&](char c) {
           return is_letter_or_digit(c) || others.contains(c);
         });
}

void Simplify(Spec& spec) {
  DropRepeats(spec.edits, {});
  Sort(spec.edits);
  SimplifyDevices(spec);
}

Value ToDocument(const Spec& spec) { return doc::Write(SpecFormat(), spec); }

std::string DocumentToJson(const Value& document) {
  // As Go's encoder does. JSON has these characters only in texts.
  return absl::StrReplaceAll(doc::ToJson(document),
                             {{"<", "\\u003c"}, {">", "\\u003e"}, {"&", "\\u0026"}});
}

SpecWriter::SpecWriter(std::string kind, Edits common)
    : spec_{.kind = std::move(kind), .edits = std::move(common)} {
  Simplify(spec_);
  common_json_ = DocumentToJson(doc::Write(SpecFormat(), spec_.edits));
}

std::string SpecWriter::ToJson(std::vector<Device> devices) {
  spec_.devices = std::move(devices);
  SimplifyDevices(spec_);
  doc::Writer<SpecFormat> head;
  SpecFormat::FieldsBeforeEdits(head, spec_);
  std::string text = DocumentToJson(head.map);
  text.insert(text.rfind('}'), R"(,"containerEdits":)" + common_json_);
  return text;
}

std::string ToYaml(const Spec& spec) { return "---\n" + doc::ToYaml(ToDocument(spec)); }

}  // namespace ndp::cdi
