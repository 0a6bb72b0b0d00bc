#include "sim_kubelet/commands.h"

#include <fcntl.h>
#include <fmt/ranges.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdio>
#include <ranges>
#include <variant>

#include "base/text.h"
#include "doc/json.h"
#include "sim_kubelet/plugin_connection.h"

namespace ndp::sim {
namespace {

// Each connection has its own thread.
thread_local bool quits_after_answer = false;

// The fields of all commands.
struct Request {
  std::string resource, pod = "pod", name, stage = "running", stream,
                        message = "registration refused";
  int count = 1, ms = 0, down_ms = 0, timeout_ms = 10'000;
  std::optional<int> capacity, allocatable, endpoints;
  std::vector<std::string> devices, available, must_include;
  bool init = false, keep_checkpoint = false, leave_socket = false, lose_checkpoint = false;
};

using Field = std::variant<std::string Request::*, int Request::*, std::optional<int> Request::*,
                           std::vector<std::string> Request::*, bool Request::*>;
const std::map<std::string_view, Field>& Fields() {
  static const std::map<std::string_view, Field> fields = {
      {"resource", &Request::resource},
      {"pod", &Request::pod},
      {"name", &Request::name},
      {"stage", &Request::stage},
      {"stream", &Request::stream},
      {"message", &Request::message},
      {"count", &Request::count},
      {"ms", &Request::ms},
      {"down_ms", &Request::down_ms},
      {"timeout_ms", &Request::timeout_ms},
      {"capacity", &Request::capacity},
      {"allocatable", &Request::allocatable},
      {"endpoints", &Request::endpoints},
      {"devices", &Request::devices},
      {"available", &Request::available},
      {"must_include", &Request::must_include},
      {"init", &Request::init},
      {"keep_checkpoint", &Request::keep_checkpoint},
      {"leave_socket", &Request::leave_socket},
      {"lose_checkpoint", &Request::lose_checkpoint},
  };
  return fields;
}

using Answer = Result<doc::Value>;  // an object

Answer Done(const Status& status) {
  return status.ok() ? Answer(Object({})) : Answer(status.error());
}

std::chrono::milliseconds Ms(int count) { return std::chrono::milliseconds(count); }

doc::Value ToJson(const v1beta1::ContainerAllocateResponse& response) {
  const auto map = [](const auto& entries) {
    doc::Value object = doc::Value::Map();
    for (const auto& [key, value] : entries) object.Set(key, value);
    return object;
  };
  return Object({{"envs", map(response.envs())},
                 {"annotations", map(response.annotations())},
                 {"mounts", Array(response.mounts(),
                                  [](const auto& mount) {
                                    return Object({{"containerPath", mount.container_path()},
                                                   {"hostPath", mount.host_path()},
                                                   {"readOnly", mount.read_only()}});
                                  })},
                 {"devices", Array(response.devices(),
                                   [](const auto& device) {
                                     return Object({{"containerPath", device.container_path()},
                                                    {"hostPath", device.host_path()},
                                                    {"permissions", device.permissions()}});
                                   })},
                 {"cdiDevices", Array(response.cdi_devices(),
                                      [](const auto& device) { return device.name(); })}});
}

Answer ShowStatus(Kubelet& kubelet, const Request&) {
  const Kubelet::State state = kubelet.state();
  doc::Value resources = doc::Value::Map();
  for (const auto& [name, resource] : state.resources) {
    resources.Set(name, Object({{"capacity", state.Capacity(name)},
                                {"allocatable", state.Healthy(name)},
                                {"endpoints", Array(resource.endpoints,
                                                    [](const Kubelet::Endpoint& endpoint) {
                                                      return endpoint.plugin->socket;
                                                    })},
                                {"devices", ToJson(resource.devices)}}));
  }
  return Object({{"running", state.running},
                 {"resources", std::move(resources)},
                 {"pods", Array(state.pods, [](const Kubelet::Pod& pod) {
                    return Object({{"pod", pod.name},
                                   {"resource", pod.resource},
                                   {"devices", Array(pod.devices)}});
                  })}});
}

Answer Wait(Kubelet& kubelet, const Request& request) {
  const std::string& name = request.resource;
  int capacity = 0;
  int allocatable = 0;
  int endpoints = 0;
  const bool in_time = kubelet.WaitUntil(
      [&](const Kubelet::State& now) {
        capacity = now.Capacity(name);
        allocatable = now.Healthy(name);
        endpoints = now.Endpoints(name);
        return request.capacity.value_or(capacity) == capacity &&
               request.allocatable.value_or(allocatable) == allocatable &&
               request.endpoints.value_or(endpoints) == endpoints;
      },
      Ms(request.timeout_ms));
  if (in_time) return Object({});
  return Error(Code::kDeadlineExceeded, fmt::format("{}: capacity {}, allocatable {}, endpoints {}",
                                                    name, capacity, allocatable, endpoints));
}

Result<PodStage> StageOf(const Request& request) {
  static const std::map<std::string_view, PodStage> stages = {{"admitted", PodStage::kAdmitted},
                                                              {"running", PodStage::kRunning},
                                                              {"stopping", PodStage::kStopping},
                                                              {"completed", PodStage::kCompleted},
                                                              {"deleted", PodStage::kDeleted}};
  const auto found = stages.find(request.stage);
  if (found != stages.end()) return found->second;
  return Error(Code::kInvalidArgument,
               "stage must be admitted, running, stopping, completed or deleted");
}

Answer Allocate(Kubelet& kubelet, const Request& request) {
  NDP_TRY(const PodStage stage, StageOf(request));
  if (stage > PodStage::kRunning) {
    return Error(Code::kInvalidArgument, "the stage of a new pod must be admitted or running");
  }
  if (!request.name.empty()) kubelet.NamePod(request.pod, request.name);
  NDP_TRY(const auto admission,
          kubelet.Admit(request.pod, request.resource, request.count, request.init, stage));
  return Object({{"devices", Array(admission.devices)}, {"response", ToJson(admission.response)}});
}

Answer RawAllocate(Kubelet& kubelet, const Request& request) {
  NDP_TRY(const auto answer, kubelet.Allocate(request.resource, {request.devices}));
  if (answer.container_responses_size() == 0) return Object({});
  return Object({{"response", ToJson(answer.container_responses(0))}});
}

Answer Prefer(Kubelet& kubelet, const Request& request) {
  std::vector<std::string> available = request.available;
  if (available.empty()) {
    const Kubelet::State state = kubelet.state();
    const auto resource = state.resources.find(request.resource);
    if (resource != state.resources.end()) {
      for (const auto& [id, device] : resource->second.devices) {
        if (device.healthy) available.push_back(id);
      }
    }
  }
  NDP_TRY(const auto devices,
          kubelet.Prefer(request.resource, available, request.must_include, request.count));
  return Object({{"devices", Array(devices)}});
}

Answer ShowStreams(Kubelet& kubelet, const Request&) {
  doc::Value streams = doc::Value::Map();
  for (const auto& [name, stream] : kubelet.state().streams) {
    doc::Value unhealthy = doc::Value::List();
    for (const auto& [id, device] : stream.devices) {
      if (!device.healthy) unhealthy.Append(id);
    }
    streams.Set(name, Object({{"open", stream.open},
                              {"lists", stream.lists},
                              {"devices", stream.devices.size()},
                              {"unhealthy", std::move(unhealthy)}}));
  }
  return Object({{"streams", std::move(streams)}});
}

Answer Restart(Kubelet& kubelet, const Request& request) {
  kubelet.Stop(request.leave_socket);
  if (request.lose_checkpoint) kubelet.RemoveCheckpoint();
  std::this_thread::sleep_for(Ms(request.down_ms));
  return Done(kubelet.Start());
}

struct Command {
  std::string_view name;
  std::string_view fields;  // those with a * are needed
  std::string_view help;
  Answer (*run)(Kubelet& kubelet, const Request& request);
};
constexpr Command kCommands[] = {
    {"status", "", "resources, their devices, and pods", ShowStatus},
    {"wait", "resource* capacity allocatable endpoints timeout_ms", "until the node has so many",
     Wait},
    {"allocate", "resource* count pod name init stage",
     "admit a pod, or its init container; pod is its UID, and name is NAMESPACE/NAME", Allocate},
    {"release", "pod* keep_checkpoint", "the pod ends; its entry in the checkpoint may stay longer",
     [](Kubelet& kubelet, const Request& request) {
       return Done(kubelet.Release(request.pod, request.keep_checkpoint));
     }},
    {"advance", "pod* stage*", "the pod is running, stopping, completed or deleted",
     [](Kubelet& kubelet, const Request& request) -> Answer {
       NDP_TRY(const PodStage stage, StageOf(request));
       return Done(kubelet.Advance(request.pod, stage));
     }},
    {"preferred", "resource* count available must_include",
     "only call GetPreferredAllocation; by default for all healthy devices", Prefer},
    {"raw-allocate", "resource* devices*", "only call Allocate, for any devices", RawAllocate},
    {"drop-stream", "resource*", "end the plugin's ListAndWatch stream",
     [](Kubelet& kubelet, const Request& request) {
       return Done(kubelet.DropStream(request.resource));
     }},
    {"open-stream", "resource* stream*", "open one more stream",
     [](Kubelet& kubelet, const Request& request) {
       return Done(kubelet.OpenStream(request.resource, request.stream));
     }},
    {"close-stream", "stream*", "close it",
     [](Kubelet& kubelet, const Request& request) {
       return Done(kubelet.CloseStream(request.stream));
     }},
    {"streams", "", "what each of these streams has received", ShowStreams},
    {"refuse", "count message", "the next Register calls fail",
     [](Kubelet& kubelet, const Request& request) {
       kubelet.SetRegisterFault({.calls = request.count, .refusal = request.message});
       return Done({});
     }},
    {"delay", "ms* count", "the next Register calls wait first",
     [](Kubelet& kubelet, const Request& request) {
       kubelet.SetRegisterFault({.calls = request.count, .delay = Ms(request.ms), .refusal = {}});
       return Done({});
     }},
    {"stop", "leave_socket", "stop the kubelet; leave_socket: as kill -9 does",
     [](Kubelet& kubelet, const Request& request) {
       kubelet.Stop(request.leave_socket);
       return Done({});
     }},
    {"start", "", "start it again",
     [](Kubelet& kubelet, const Request&) { return Done(kubelet.Start()); }},
    {"restart", "down_ms leave_socket lose_checkpoint", "stop and start", Restart},
    {"quit", "", "end the program",
     [](Kubelet&, const Request&) {
       quits_after_answer = true;
       return Done({});
     }},
};

struct Parsed {
  const Command* command;
  Request request;
};

Error Invalid(std::string message) { return {Code::kInvalidArgument, std::move(message)}; }

Result<Parsed> Parse(std::string_view line) {
  NDP_TRY(const doc::Value json, doc::ParseJson(line));
  const std::string name = json.TextAt("command");
  const auto command = std::ranges::find(kCommands, name, &Command::name);
  if (command == std::end(kCommands)) {
    return Invalid(fmt::format("no command '{}': must be one of {}", name,
                               fmt::join(kCommands | std::views::transform(&Command::name), ", ")));
  }
  Parsed parsed{.command = command, .request = {}};
  for (const auto& [key, line_number, value] : json.entries()) {
    if (key == "command") continue;
    const auto field = Fields().find(key);
    if (field == Fields().end()) return Invalid(fmt::format("no field '{}'", key));
    const bool fits = std::visit(
        [&](auto member) {
          auto& out = parsed.request.*member;
          using T = std::remove_reference_t<decltype(out)>;
          if constexpr (std::is_same_v<T, std::string>) {
            out = value.Text();
            return value.AsString().has_value();
          } else if constexpr (std::is_same_v<T, bool>) {
            out = value.AsBool().value_or(false);
            return value.AsBool().has_value();
          } else if constexpr (std::is_same_v<T, std::vector<std::string>>) {
            for (const doc::Value& item : value.items()) out.push_back(item.Text());
            return value.is_list();
          } else {
            out = static_cast<int>(value.AsInt().value_or(0));
            return value.AsInt().has_value();
          }
        },
        field->second);
    if (!fits) {
      return Invalid(fmt::format("{}: {} is not a '{}'", name, doc::ToJson(value), key));
    }
  }
  for (const std::string_view field : Split(command->fields, ' ')) {
    if (field.ends_with('*') && json.Find(field.substr(0, field.size() - 1)) == nullptr) {
      return Invalid(fmt::format("{} needs '{}'", name, field.substr(0, field.size() - 1)));
    }
  }
  return parsed;
}

std::string Run(Kubelet& kubelet, std::string_view line) {
  const auto parsed = Parse(line);
  const Answer result =
      parsed.ok() ? parsed->command->run(kubelet, parsed->request) : Answer(parsed.error());
  doc::Value answer = Object({{"ok", result.ok()}});
  if (!result.ok()) answer.Set("error", result.error().message());
  for (const auto& entry : result.ok() ? result->entries() : std::vector<doc::Value::Entry>()) {
    answer.Set(entry.key, entry.value);
  }
  return doc::ToJson(answer);
}

// Lines over a socket.
class Lines {
 public:
  explicit Lines(os::UniqueFd fd) : file_(fdopen(fd.get(), "r")) {
    fcntl(fd.Release(), F_SETFL, 0);  // it blocks
  }
  ~Lines() { std::fclose(file_); }
  Lines(const Lines&) = delete;
  Lines& operator=(const Lines&) = delete;

  // Empty at the end.
  std::string Read() {
    char* text = nullptr;
    std::size_t size = 0;
    const ssize_t length = getline(&text, &size, file_);
    std::string line(text, length > 0 ? static_cast<std::size_t>(length) : 0);
    std::free(text);
    return line;
  }
  void Write(std::string line) {
    line += '\n';
    send(fileno(file_), line.data(), line.size(), MSG_NOSIGNAL);
  }

 private:
  std::FILE* file_;
};

}  // namespace

std::string CommandHelp() {
  std::string help =
      "Commands are JSON objects with \"command\" and these fields (* = needed), for example\n"
      R"(  {"command":"allocate","resource":"nvidia.com/gpu","count":2,"pod":"mine"})"
      "\n";
  for (const Command& command : kCommands) {
    help += fmt::format("\n  {:<12}  {}\n                  {}", command.name, command.help,
                        command.fields);
  }
  return help;
}

Result<std::unique_ptr<Listener>> ServeCommands(const std::filesystem::path& directory,
                                                Kubelet& kubelet) {
  return Listener::Open(directory / kControlSocket, [&kubelet](os::UniqueFd connection) {
    std::thread([&kubelet, lines = std::make_shared<Lines>(std::move(connection))] {
      for (std::string line; !(line = lines->Read()).empty();) {
        lines->Write(Run(kubelet, line));
        if (quits_after_answer) kill(getpid(), SIGTERM);
      }
    }).detach();
  });
}

Result<std::string> SendCommand(const std::filesystem::path& directory,
                                const std::string& command) {
  const std::string json =
      command.starts_with('{') ? command : doc::ToJson(Object({{"command", command}}));
  NDP_TRY([[maybe_unused]] const Parsed parsed, Parse(json));
  NDP_TRY(os::UniqueFd connection, os::ConnectUnix(directory / kControlSocket));
  Lines lines(std::move(connection));
  lines.Write(json);
  const std::string answer = lines.Read();
  if (answer.empty()) return Error(Code::kUnavailable, "the kubelet stand-in has ended");
  return std::string(Trim(answer));
}

}  // namespace ndp::sim
