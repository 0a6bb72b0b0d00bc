// A CDI specification: the content of one file in /var/run/cdi, which tells container runtimes what
// to put into a container for each device. It has only the fields that we write, in that order.
// Pure, any thread.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "doc/value.h"

namespace ndp::cdi {

// Empty texts and numbers that are 0 are not written.
struct DeviceNode {
  std::string path;       // in the container
  std::string host_path;  // empty: the same
  unsigned major = 0;
  unsigned minor = 0;
  unsigned file_mode = 0;
  std::string permissions;
  unsigned gid = 0;
  bool operator==(const DeviceNode&) const = default;
};

struct Hook {  // a program of the host that runs when a container is created
  std::string path;
  std::vector<std::string> args;
  bool in_host_namespace = false;  // createRuntime; otherwise createContainer
  bool operator==(const Hook&) const = default;
};

struct Mount {
  std::string host_path;
  std::string container_path;
  bool socket = false;  // writable, but nothing on it can be executed; otherwise read-only
  bool operator==(const Mount&) const = default;
};

struct Edits {
  std::vector<std::string> env;  // "KEY=value"
  std::vector<DeviceNode> device_nodes;
  std::vector<Hook> hooks;
  std::vector<Mount> mounts;
  std::vector<unsigned> additional_gids;

  bool empty() const { return *this == Edits(); }
  void Append(const Edits& other);
  bool operator==(const Edits&) const = default;
};

struct Device {
  std::string name;
  std::map<std::string, std::string> annotations;
  Edits edits;
  std::string id;  // in the kubelet, usually a UUID; not written
  bool operator==(const Device&) const = default;
};

struct Spec {
  std::string kind;  // "vendor/class"
  std::vector<Device> devices;
  Edits edits;  // for every container that gets one of the devices

  const Device* Find(std::string_view name) const;
  bool operator==(const Spec&) const = default;
};

// Whether the CDI specification allows the name. Only devices may have a colon in their name and a
// digit at its start; vendors and classes may not.
bool IsValidName(std::string_view name, bool of_device);

// Drops repeated entries, drops from each device what the common edits have too (unless the device
// would be left with nothing), and sorts.
void Simplify(Spec& spec);

// With the oldest version that has everything in `spec`: runtimes refuse files of a version that
// they do not know.
doc::Value ToDocument(const Spec& spec);

// One line without a newline: byte for byte what NVIDIA's generator writes for the same content.
std::string DocumentToJson(const doc::Value& document);
inline std::string ToJson(const Spec& spec) { return DocumentToJson(ToDocument(spec)); }

// Writes many specs that differ only in their devices. Their common edits are most of the text, and
// are converted only once.
class SpecWriter {
 public:
  SpecWriter(std::string kind, Edits common);
  // What Simplify and ToJson would give.
  std::string ToJson(std::vector<Device> devices);

 private:
  Spec spec_;
  std::string common_json_;
};

// For people.
std::string ToYaml(const Spec& spec);

}  // namespace ndp::cdi
