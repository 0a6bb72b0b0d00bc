// `ndp status` and `ndp topology`: views of the status document of the running plugin.
#include <fmt/format.h>
#include <unistd.h>

#include <cstdio>
#include <filesystem>
#include <thread>

#include "base/one_line.h"
#include "base/table.h"
#include "base/text.h"
#include "cli/command.h"
#include "cli/control.h"
#include "cli/doctor.h"
#include "doc/json.h"
#include "report/json.h"
#include "status/status_text.h"
#include "status/topology_text.h"

namespace ndp::cli {
namespace {

constexpr auto kWatchInterval = std::chrono::seconds(2);

struct StatusOptions {
  std::string kubelet_socket;
  std::string gpu;  // empty: all
  bool json = false;
};

Result<std::string> ShowStatus(const StatusOptions& options) {
  NDP_TRY(const auto answers, AskStatus(options.kubelet_socket));
  const status::Terminal terminal{.width = TerminalWidth(), .colour = UsesColour()};
  if (!options.gpu.empty()) {
    NDP_TRY(const report::NodeReport node, report::FromJson(answers.front()));
    NDP_TRY(const report::GpuReport gpu, status::FindGpu(node, options.gpu));
    if (options.json) return EscapeJsonControls(doc::ToJson(report::ToJson(node, gpu), 2)) + "\n";
    return args::ForReader(status::GpuText(
        node, gpu, gpu.minor ? UsersOfNode(fmt::format("/dev/nvidia{}", *gpu.minor)) : "",
        terminal));
  }
  if (options.json) return EscapeJsonControls(doc::ToJson(answers.front(), 2)) + "\n";
  std::string text;
  for (const doc::Value& instance : answers) {
    // During an upgrade there are two, and only one of them may be in trouble.
    if (!text.empty()) text += "\n== Another instance runs on this node, as during an upgrade:\n";
    NDP_TRY(const report::NodeReport node, report::FromJson(instance));
    text += status::StatusText(node, terminal);
  }
  return args::ForReader(text);
}

}  // namespace

int RunStatus(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(
      name, "Shows which GPUs are healthy, what is wrong with the others, and what to do.");
  arguments.Examples({{"ndp status", "show all GPUs of this node"},
                      {"ndp status 5", "show the details, pods and next steps of GPU 5"},
                      {"ndp status -o json", "print the report as JSON"}});
  StatusOptions options;
  std::string output = "text";
  bool watch = false;
  arguments.Option("GPU", options.gpu, "show only this GPU: its index, UUID or PCI address");
  arguments.Option("-o,--output", output, "output format [text]", {"text", "json"});
  arguments.Flag("-w,--watch", watch, "refresh every 2 seconds");
  AddSocketOption(arguments, options.kubelet_socket);
  if (const auto status = arguments.Parse(args)) return *status;
  options.json = output == "json";
  while (true) {
    const auto text = ShowStatus(options);
    if (!watch && !text.ok()) return Fail(name, text.error());
    // Home, and clear the screen.
    if (watch && isatty(STDOUT_FILENO) != 0 && !TerminalIsDumb())
      std::fputs("\x1b[H\x1b[J", stdout);
    const int printed =
        args::Print(name, text.ok() ? *text : OneLine(text.error().message()) + "\n");
    if (!watch || printed != kOk) return printed;
    std::this_thread::sleep_for(kWatchInterval);
  }
}

int RunTopology(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(name, "Shows how the GPUs of this node are connected.");
  arguments.Examples(
      {{"ndp topology", "show the links, as in nvidia-smi topo -m"},
       {"ndp topology --request 4", "show which GPUs a pod would get now, and why"}});
  std::string kubelet_socket;
  std::string count;
  status::ControlRequest request{.command = status::ControlRequest::Command::kPrefer};
  arguments.Option("--request", count, "show which devices a request for this many would get");
  arguments.Option("--resource", request.resource, "the resource to request [nvidia.com/gpu]");
  AddSocketOption(arguments, kubelet_socket);
  if (const auto status = arguments.Parse(args)) return *status;
  const auto node = AskReport(kubelet_socket);
  if (!node.ok()) return Fail(name, node.error());
  if (!count.empty()) {
    const auto number = ParseUnsigned(count);
    if (!number || *number == 0 || *number > status::kMaxDevices) {
      return RefuseArguments(name, fmt::format("--request: \"{}\" is not a number above 0", count));
    }
    request.count = static_cast<int>(*number);
    const auto devices = AskAll<report::Preview>(kubelet_socket, request);
    if (!devices.ok()) return Fail(name, devices.error());
    fmt::print("{}\n", status::RequestText(*node, devices->front()));
  }
  std::fputs(status::TopologyText(*node, TerminalWidth()).c_str(), stdout);
  return kOk;
}

}  // namespace ndp::cli
