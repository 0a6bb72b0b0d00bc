#include "status/topology_text.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <map>
#include <set>

#include "base/one_line.h"
#include "base/table.h"
#include "base/text.h"
#include "status/summary.h"

namespace ndp::status {

std::string TopologyText(const NodeReport& node, std::size_t width) {
  const std::vector<GpuReport>& gpus = node.gpus;
  const std::vector<std::vector<std::string>>& links = node.links;
  if (links.empty() || links.size() != gpus.size()) {
    return gpus.empty() ? Wrap(Summary(node), 0) : "the links have not been read yet\n";
  }
  // A column takes up to 7 characters, and the first and the last take 16 together.
  const std::size_t in_line = width == 0 ? 8 : (std::max<std::size_t>(width, 30) - 16) / 7;
  std::set<std::string> words;
  std::string out;
  for (std::size_t first = 0; first < gpus.size(); first += in_line) {
    const std::size_t end = std::min(first + in_line, gpus.size());
    std::vector<TableRow> rows = {{{""}}};
    for (std::size_t i = 0; i < gpus.size(); ++i) {
      const std::string name = fmt::format("GPU{}{}", gpus[i].index, gpus[i].present ? "" : "!");
      if (!gpus[i].present) words.insert("!");
      if (i >= first && i < end) rows.front().cells.push_back(name);
      TableRow row{{name}};
      for (std::size_t to = first; to < end; ++to) {
        const std::string& link = links[i][to];
        row.cells.push_back(link);
        words.insert(link.starts_with("NV") ? "NV#" : link);
      }
      row.cells.push_back(NumberText(gpus[i].numa_node));
      rows.push_back(std::move(row));
    }
    rows.front().cells.emplace_back("NUMA node");
    out += TableText(rows) + '\n';
  }
  constexpr std::pair<std::string_view, std::string_view> kMeanings[] = {
      {"NV#", "this number of NVLinks"},
      {"PIX", "at most one PCIe bridge"},
      {"PXB", "several PCIe bridges, but not the CPU"},
      {"PHB", "a PCIe host bridge, usually the CPU"},
      {"NODE", "several PCIe host bridges of one NUMA node"},
      {"SYS", "the connection between NUMA nodes"},
      {"!", "missing; another GPU may have its index now"},
      {"?", "not read yet"}};
  for (const auto& [word, meaning] : kMeanings) {
    if (words.contains(std::string(word))) out += fmt::format("{:5} {}\n", word, meaning);
  }
  return out;
}

std::string RequestText(const NodeReport& node, const report::Preview& answer) {
  const std::vector<std::string>& devices = answer.devices;
  std::set<std::size_t> chosen;  // positions of their GPUs
  const std::vector<GpuReport>& gpus = node.gpus;
  for (const auto& device : devices) {
    const std::string index(Split(device, ':').front());
    for (std::size_t i = 0; i < gpus.size(); ++i) {
      if (fmt::to_string(gpus[i].index) == index) chosen.insert(i);
    }
  }
  std::string out =
      Wrap(fmt::format("A request for {} × {} would get GPU{} {}.", devices.size(), answer.resource,
                       devices.size() > 1 ? "s" : "", Join(devices, ", ")),
           0);

  std::map<std::string, int> links;
  std::set<std::string> numa_nodes;
  for (const std::size_t a : chosen) {
    numa_nodes.insert(NumberText(gpus[a].numa_node));
    for (const std::size_t b : chosen) {
      if (a < b && !node.links.empty()) ++links[node.links[a][b]];
    }
  }
  std::string why = fmt::format("{} are free. ", answer.free);
  const std::string& policy = answer.policy;
  if (answer.free == devices.size()) {
    why += "There is no other choice.";
  } else if (policy == "distributed") {
    why += "The GPUs with the fewest users come first (distributed).";
  } else if (policy == "spread") {
    why += "Different GPUs come first, and then those with the fewest users (spread).";
  } else if (policy == "packed") {
    why += "The GPUs with the most users come first, so that whole GPUs stay free (packed).";
  } else if (devices.size() == 1) {
    why += "No free GPU has slower links than this one, so fast pairs stay free.";
  } else {
    why +=
        "These have the fastest links (NVLink first, then PCIe), and leave fast ones for the next "
        "pods.";
  }
  const auto is_warning_of_gpu = [](const Condition& each) {
    return !each.target.gpu.empty() && (!each.blocks || each.target.gpu_instance);
  };
  if (answer.free > devices.size() && std::ranges::any_of(node.conditions, is_warning_of_gpu)) {
    why += " GPUs with a warning come last.";
  }
  if (answer.free > devices.size() && devices.size() > 1 &&
      node.HasCondition(Reason::kMixedModels)) {
    why += " GPUs of one model come first.";
  }
  out += Wrap(why, 0);
  if (!links.empty()) {
    std::vector<std::string> parts;
    for (const auto& [word, pairs] : links) {
      parts.push_back(fmt::format("{} ({} pair{})", word, pairs, pairs > 1 ? "s" : ""));
    }
    out += Wrap(fmt::format("Links between them: {}. NUMA node{}: {}.", Join(parts, ", "),
                            numa_nodes.size() > 1 ? "s" : "", fmt::join(numa_nodes, ", ")),
                0);
  }
  return out;
}

}  // namespace ndp::status
