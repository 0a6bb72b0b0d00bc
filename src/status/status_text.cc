#include "status/status_text.h"

#include <fmt/format.h>

#include <algorithm>
#include <ctime>
#include <map>
#include <optional>
#include <ranges>
#include <set>
#include <string_view>
#include <utility>
#include <vector>

#include "base/one_line.h"
#include "base/text.h"

namespace ndp::status {
namespace {

constexpr std::size_t kColumns = 80;

struct Row {
  std::vector<std::string> cells;
  bool bad = false;  // red
};

// The first row has the headings. Empty columns are left out. If the table is too wide,
// the columns `may_cut` are cut, the widest first.
void AddTable(const std::vector<Row>& rows, const std::vector<std::size_t>& may_cut, bool colour,
              std::string& out) {
  constexpr std::size_t kMinWidth = 8;
  std::vector<std::size_t> widths;
  for (std::size_t i = 0; i < rows.front().cells.size(); ++i) {
    std::size_t width = 0;
    for (const Row& row : rows | std::views::drop(1))
      width = std::max(width, TextWidth(row.cells[i]));
    widths.push_back(width == 0 ? 0 : std::max(width, TextWidth(rows.front().cells[i])));
  }
  std::size_t total = 0;
  for (const std::size_t width : widths) total += width == 0 ? 0 : width + 2;
  for (; total > kColumns + 2 && !may_cut.empty(); --total) {
    std::size_t& widest = widths[std::ranges::max(may_cut, {}, [&](auto i) { return widths[i]; })];
    if (widest <= kMinWidth) break;
    --widest;
  }
  for (const Row& row : rows) {
    std::string line;
    for (std::size_t i = 0; i < widths.size(); ++i) {
      const std::string& cell = row.cells[i];
      if (widths[i] == 0) continue;
      line += TextWidth(cell) > widths[i] ? fmt::format("{:.{}}…  ", cell, widths[i] - 1)
                                          : fmt::format("{:{}}  ", cell, widths[i]);
    }
    line.erase(line.find_last_not_of(' ') + 1);
    out += row.bad && colour ? InColour(line, kRed) : line;
    out += '\n';
  }
}

std::optional<std::time_t> ParseTime(const std::string& text) {
  std::tm time{};
  if (strptime(text.c_str(), "%Y-%m-%dT%H:%M:%S", &time) == nullptr) return std::nullopt;
  return timegm(&time);
}

}  // namespace

std::string Ago(const doc::Value& document, const std::string& then) {
  const auto now = ParseTime(document.TextAt("time"));
  const auto from = ParseTime(then);
  if (!now || !from) return then;
  constexpr std::pair<std::time_t, std::string_view> kUnits[] = {
      {86400, "days"}, {3600, "hours"}, {60, "minutes"}, {1, "seconds"}};
  for (const auto& [seconds, unit] : kUnits) {
    const std::time_t count = (*now - *from) / seconds;
    if (count >= 2) return fmt::format("{} {} ago", count, unit);
  }
  return "just now";
}

namespace {

void AddDriver(const doc::Value& document, std::string& out) {
  const doc::Value& driver = document.At("driver");
  if (const std::string since = driver.TextAt("releasedSince"); !since.empty()) {
    out += Wrap(
        fmt::format("driver: released {}; {}. `ndp resume` ends it", Ago(document, since),
                    driver.TextAt("closed") == "true" ? "it is closed, and GPUs are not watched"
                                                      : "a driver call hangs, so it is still open"),
        2);
  }
  if (const std::string version = driver.TextAt("version"); !version.empty()) {
    out += fmt::format("driver: {}, last answer {}\n", version,
                       Ago(document, driver.TextAt("lastAnswer")));
  }
}

using Conditions = std::vector<const doc::Value*>;

// What is wrong with `subject`, each with its next step. Those of many devices that are alike
// become one.
void AddConditions(const doc::Value& document, std::string_view subject,
                   const Conditions& conditions, std::string& out) {
  const auto key = [](const doc::Value* condition) {
    return std::pair(condition->TextAt("reason"), condition->TextAt("message"));
  };
  std::set<std::pair<std::string, std::string>> told;
  std::string last_next;
  for (const doc::Value* condition : conditions) {
    if (!told.insert(key(condition)).second) continue;
    const auto& [reason, message] = key(condition);
    const auto devices = std::ranges::count(conditions, key(condition), key);
    std::string text = fmt::format("{}: {} ({}", subject, message, reason);
    if (const std::string instance = condition->TextAt("gpuInstance"); !instance.empty()) {
      text += ", GPU instance " + instance;
    }
    if (devices > 1) text += fmt::format(", {} devices", devices);
    const std::string count = condition->TextAt("count");
    if (count != "1" && !count.empty()) text += fmt::format(", {} times", count);
    if (const std::string since = condition->TextAt("since"); !since.empty()) {
      text += ", " + Ago(document, since);
    }
    out += Wrap(text + ")", 2);
    const std::string next = condition->TextAt("nextStep");
    // Several faults often need the same reset.
    if (!next.empty() && !last_next.starts_with(next)) out += Wrap("  next: " + next, 2);
    last_next = next;
  }
}

// The newest ones; `uuid`: only those of this GPU, or empty for all.
void AddChanges(const doc::Value& document, std::string_view uuid, std::string& out) {
  constexpr int kMaxShown = 10;
  int shown = 0;
  for (const doc::Value& change : document.At("recentChanges").items()) {
    if ((!uuid.empty() && change.TextAt("gpu") != uuid) || shown == kMaxShown) continue;
    if (shown++ == 0) out += "\nrecent changes:\n";
    const std::string gpu = change.TextAt("index");
    out += Wrap(fmt::format("  {:15}{}{}", Ago(document, change.TextAt("time")),
                            gpu.empty() ? "" : fmt::format("GPU {}: ", gpu), change.TextAt("text")),
                17);
  }
}

void AddResource(const doc::Value& resource, const Conditions& conditions, std::string& out) {
  const std::string capacity = resource.TextAt("capacity");
  std::string text = fmt::format("{}: {} device{}, {} Healthy", resource.TextAt("name"), capacity,
                                 capacity == "1" ? "" : "s", resource.TextAt("healthy"));
  const doc::Value& registration = resource.At("registration");
  if (registration.TextAt("registered") == "false") {
    const std::string error = registration.TextAt("lastError");
    text += fmt::format(", not registered at the kubelet: {}",
                        error.empty() ? "it does not answer yet" : error);
  }
  const auto leaving = [&](const char* reason, std::string_view why) {
    const std::string count = resource.At("unhealthy").TextAt(reason);
    const bool told = std::ranges::any_of(
        conditions, [&](const doc::Value* each) { return each->TextAt("reason") == reason; });
    if (!count.empty() && !told) text += fmt::format("; {} of them {}", count, why);
  };
  leaving("HeldByPod", "are not offered any more, and stay listed until their pods have ended");
  leaving("NotOffered", "are not offered any more, and leave the list in a few seconds");
  out += Wrap(text, 2);
}

// "needs a reset (Xid79)"
std::string StateOf(const doc::Value& gpu) {
  const std::string state = gpu.TextAt("state");
  const std::string reason = gpu.TextAt("reason");
  return reason.empty() || state == "unreadable" || ToLower(state).contains(ToLower(reason))
             ? state
             : fmt::format("{} ({})", state, reason);
}

// "7 × mig-1g.10gb"
std::string OfferedText(const doc::Value& gpu) {
  std::vector<std::string> parts;
  for (const auto& [resource, line, count] : gpu.At("offered").entries()) {
    const std::string_view name = resource;
    parts.push_back(fmt::format("{} × {}", count.Text(),
                                name.starts_with("nvidia.com/")
                                    ? name.substr(std::string_view("nvidia.com/").size())
                                    : name));
  }
  return Join(parts, ", ");
}

std::string PodsOf(const doc::Value& gpu) {
  std::vector<std::string> pods;
  for (const doc::Value& pod : gpu.At("pods").items()) pods.push_back(pod.Text());
  return Join(pods, ", ");
}

// "is fenced", or for several GPUs "are fenced".
std::string Predicate(const std::string& state, bool several) {
  for (const std::string_view verb : {"needs", "hangs"}) {
    if (!state.starts_with(verb)) continue;
    return several ? std::string(verb.substr(0, verb.size() - 1)) + state.substr(verb.size())
                   : state;
  }
  return (several ? "are " : "is ") + state;
}

// By state, in the order in which they are found: the indices of GPUs that are not available.
using States = std::vector<std::pair<std::string, std::vector<std::string>>>;

void AddState(const std::string& state, std::string index, States& states) {
  auto found = std::ranges::find(states, state, &States::value_type::first);
  if (found == states.end()) found = states.insert(found, {state, {}});
  found->second.push_back(std::move(index));
}

bool HasCondition(const doc::Value& document, std::string_view reason) {
  return std::ranges::any_of(document.At("conditions").items(), [&](const doc::Value& condition) {
    return condition.TextAt("reason") == reason;
  });
}

}  // namespace

std::string ShortModel(const doc::Value& gpu) {
  std::string model = gpu.TextAt("name");
  for (const std::string_view maker : {"NVIDIA ", "Tesla "}) {
    if (model.starts_with(maker)) model.erase(0, maker.size());
  }
  return model;
}

std::vector<doc::Value> AllGpus(const doc::Value& document) {
  const auto index = [](const doc::Value& gpu) { return gpu.At("index").AsInt().value_or(0); };
  std::vector<doc::Value> gpus = document.At("gpus").items();
  for (const doc::Value& gpu : document.At("unreadableGpus").items()) {
    const auto at = std::ranges::lower_bound(gpus, index(gpu), {}, index);
    if (at != gpus.end() && index(*at) == index(gpu)) continue;  // it was readable before
    gpus.insert(at, gpu)->Set("state", "unreadable");
  }
  return gpus;
}

std::string GpuName(const doc::Value& document, const doc::Value& subject) {
  const std::string index = subject.TextAt("index");
  std::string pci = subject.TextAt("pciBusId");
  int count = 0;
  for (const doc::Value& gpu : document.At("gpus").items()) {
    if (gpu.TextAt("index") != index) continue;
    ++count;
    if (gpu.TextAt("uuid") == subject.TextAt("gpu")) pci = gpu.TextAt("pciBusId");
  }
  return count > 1 ? fmt::format("{} ({})", index, pci) : index;
}

std::string GpuState(const Condition& condition) {
  static constexpr std::pair<std::string_view, std::string_view> kStates[] = {
      {"Fenced", "fenced"},
      {"GpuMissing", "missing"},
      {"GpuHangs", "hangs"},
      {"TooHot", "too hot"},
      {"RowRemapFailed", "needs to be replaced"},
      {"HeldByPod", "waiting for a pod to end"},
      {"DriverUnavailable", "waiting for the driver"},
      {"MpsNotReady", "waiting for MPS"},
  };
  for (const auto& [reason, state] : kStates) {
    if (condition.reason == reason) return std::string(state);
  }
  // Only the next step tells whether the GPU still waits for its reset.
  const std::string_view next = condition.next_step;
  if (next.starts_with("none")) return "recovering";
  if (next.contains("reset the GPU") || next.contains("reset it")) return "needs a reset";
  if (next.contains("reboot the node")) return "needs a reboot";
  return fmt::format("Unhealthy ({})", condition.reason);
}

std::string Summary(const doc::Value& document) {
  const std::vector<doc::Value> gpus = AllGpus(document);
  const std::size_t total = gpus.size();
  std::size_t available = 0;
  States states;
  for (const doc::Value& gpu : gpus) {
    const std::string state = gpu.TextAt("state");
    if (state.ends_with("available")) ++available;
    if (state != "available") AddState(state, GpuName(document, gpu), states);
  }

  std::string out = fmt::format("{} GPU{}, {} available.", total, total == 1 ? "" : "s", available);
  const doc::Value& driver = document.At("driver");
  const std::vector<doc::Value>& resources = document.At("resources").items();
  if (total == 0 && !resources.empty()) {  // on Tegra and WSL, one device stands for all GPUs
    out = fmt::format("All GPUs are one device, {}.", resources.front().TextAt("healthy") == "0"
                                                          ? "which is not available"
                                                          : "which is available");
  } else if (total == 0) {
    const bool is_starting =
        driver.TextAt("platform") == "unknown" && driver.TextAt("error").empty();
    out = is_starting ? "The GPUs are not known yet." : "No GPUs.";
  }
  const auto add = [&out](std::string_view sentence) { out.append(" ").append(sentence); };
  for (const auto& [state, indices] : states) {
    const bool several = indices.size() > 1;
    const std::string who =
        several && indices.size() == total
            ? "All"
            : fmt::format("GPU{} {}", several ? "s" : "", fmt::join(indices, ", "));
    add(fmt::format("{} {}.", who, Predicate(state, several)));
  }
  if (driver.Find("releasedSince") != nullptr) {
    add("The driver is released until `ndp resume`.");
  } else if (!driver.TextAt("error").empty() || HasCondition(document, "DriverUnavailable")) {
    add("The driver cannot be used.");
  }
  for (const doc::Value& resource : resources) {
    if (resource.At("registration").TextAt("registered") != "false") continue;
    add(fmt::format("{} is not registered at the kubelet.", resource.TextAt("name")));
  }
  if (HasCondition(document, "ConfigInvalid")) add("The configuration is invalid.");
  return out;
}

std::string_view ToneOf(std::string_view state) {
  if (state == "available") return "good";
  if (state == "fenced" || state == "excluded" || state == "not offered") return "off";
  const bool passes = state.starts_with("waiting") || state == "recovering";
  return passes || state == "partly available" ? "warn" : "bad";
}

std::string_view NodeTone(const doc::Value& document) {
  if (HasCondition(document, "ConfigInvalid") || HasCondition(document, "DriverUnavailable")) {
    return "bad";
  }
  bool has_healthy = false;
  for (const doc::Value& resource : document.At("resources").items()) {
    if (resource.At("registration").TextAt("registered") == "false") return "bad";
    has_healthy = has_healthy || resource.TextAt("healthy") != "0";
  }
  if (!has_healthy) return "bad";
  bool warn = document.At("driver").Find("releasedSince") != nullptr;
  for (const doc::Value& gpu : AllGpus(document)) {
    const std::string state = gpu.TextAt("state");
    if (ToneOf(state) == "bad") return "bad";
    warn = warn || (state != "available" && state != "excluded");
  }
  return warn ? "warn" : "good";
}

std::string InColour(std::string_view text, std::string_view colour) {
  return fmt::format("\x1b[{}m{}\x1b[0m", colour, text);
}

Result<doc::Value> FindGpu(const doc::Value& document, std::string_view name) {
  const std::string pci = NormalizePciBusId(name).value_or("none");
  const auto has_uuid = [name](const doc::Value& device) { return device.TextAt("uuid") == name; };
  std::vector<std::string> indices;
  for (const doc::Value& gpu : AllGpus(document)) {
    indices.push_back(GpuName(document, gpu));
    if (indices.back() == name || has_uuid(gpu) || gpu.TextAt("pciBusId") == pci ||
        std::ranges::any_of(gpu.At("migDevices").items(), has_uuid)) {
      return gpu;
    }
  }
  if (indices.empty()) return Error(Code::kNotFound, Summary(document));
  for (const std::string& index : indices) {
    if (!index.starts_with(fmt::format("{} ", name))) continue;
    return Error(
        Code::kInvalidArgument,
        fmt::format("several GPUs have this index; give a PCI address: {}", Join(indices, ", ")));
  }
  return Error(Code::kNotFound,
               fmt::format("no GPU '{}'; give a UUID, a PCI address or one of these indices: {}",
                           name, Join(indices, ", ")));
}

std::string StatusText(const doc::Value& document, bool colour) {
  std::string out = Wrap(document.TextAt("summary"), 0);

  std::vector<Row> rows = {{{"GPU", "MODEL", "STATE", "OFFERED AS", "PODS"}}};
  bool divided = false;  // by MIG or by sharing
  for (const doc::Value& gpu : AllGpus(document)) {
    const std::string offered = OfferedText(gpu);
    divided = divided || (!offered.empty() && offered != "1 × gpu");
    const std::string state = gpu.TextAt("state");
    rows.push_back({{fmt::format("{:>3}", gpu.TextAt("index")), ShortModel(gpu), StateOf(gpu),
                     offered, PodsOf(gpu)},
                    state != "available" && state != "excluded"});
  }
  if (!divided) {
    for (Row& row : rows) row.cells[3].clear();
  }
  if (rows.size() > 1) out += '\n';
  if (rows.size() > 1) AddTable(rows, /*may_cut=*/{1, 3, 4}, colour, out);
  out += '\n';

  // By what they are about: a resource, a GPU, or (empty) the node.
  std::map<std::string, Conditions> conditions;
  for (const doc::Value& condition : document.At("conditions").items()) {
    const std::string resource = condition.TextAt("resource");
    conditions[resource.empty() ? condition.TextAt("gpu") : resource].push_back(&condition);
  }
  const auto take = [&conditions](const std::string& subject) {
    const auto taken = conditions.extract(subject);
    return taken.empty() ? Conditions() : taken.mapped();
  };
  AddConditions(document, "node", take(""), out);
  for (const doc::Value& gpu : document.At("gpus").items()) {
    AddConditions(document, "GPU " + GpuName(document, gpu), take(gpu.TextAt("uuid")), out);
  }
  for (const doc::Value& resource : document.At("resources").items()) {
    const std::string name = resource.TextAt("name");
    const Conditions of_resource = take(name);
    AddResource(resource, of_resource, out);
    AddConditions(document, name, of_resource, out);
  }
  if (document.At("resources").items().empty()) out += "no resource is offered\n";
  // Of GPUs that were there before the plugin was started, and of resources that are not served.
  for (const auto& [subject, others] : conditions) AddConditions(document, subject, others, out);
  AddDriver(document, out);
  if (const doc::Value* list = document.Find("deviceList")) {
    out += Wrap(fmt::format("containers get their devices by {} ({})", list->TextAt("strategy"),
                            list->TextAt("why")),
                2);
  }
  AddChanges(document, "", out);
  return out;
}

std::string GpuText(const doc::Value& document, const doc::Value& gpu,
                    const std::string& processes) {
  const std::string subject = "GPU " + GpuName(document, gpu);
  const std::string uuid = gpu.TextAt("uuid");
  std::string out =
      Wrap(fmt::format("{} {}.", subject, Predicate(StateOf(gpu), /*several=*/false)), 0);
  out += '\n';
  const auto add = [&out](std::string_view what, const std::string& text) {
    if (!text.empty()) out += Wrap(fmt::format("{:11}{}", what, text), 11);
  };
  if (uuid.empty()) return out + Wrap(gpu.TextAt("reason"), 0);
  add("model", gpu.TextAt("name"));
  add("UUID", uuid);
  add("PCI", gpu.TextAt("pciBusId"));
  add("NUMA node", gpu.TextAt("numaNode"));
  add("excluded", gpu.TextAt("excluded"));
  add("offered as", OfferedText(gpu));
  add("pods", gpu.Find("pods") != nullptr && PodsOf(gpu).empty() ? "none" : PodsOf(gpu));
  for (const doc::Value& mig : gpu.At("migDevices").items()) {
    const std::string pods = PodsOf(mig), reason = mig.TextAt("reason");
    add("MIG", fmt::format("{}: {}{}", mig.TextAt("profile"), pods.empty() ? "no pod" : pods,
                           reason.empty() ? "" : fmt::format("; Unhealthy ({})", reason)));
  }
  add("processes", processes);

  Conditions conditions;
  for (const doc::Value& condition : document.At("conditions").items()) {
    const std::string resource = condition.TextAt("resource");
    const bool of_all = condition.TextAt("gpu").empty() && condition.TextAt("blocks") == "true" &&
                        (resource.empty() || gpu.At("offered").Find(resource) != nullptr);
    if (of_all || condition.TextAt("gpu") == uuid) conditions.push_back(&condition);
  }
  if (!conditions.empty()) out += '\n';
  AddConditions(document, subject, conditions, out);
  AddChanges(document, uuid, out);
  return out;
}

std::string TopologyText(const doc::Value& document) {
  const std::vector<doc::Value>& gpus = document.At("gpus").items();
  const std::vector<doc::Value>& links = document.At("links").items();
  if (links.empty() || links.size() != gpus.size()) {
    return gpus.empty() ? Wrap(Summary(document), 0) : "the links have not been read yet\n";
  }
  constexpr std::size_t kGpusInLine = 8;
  std::set<std::string> words;
  std::string out;
  for (std::size_t first = 0; first < gpus.size(); first += kGpusInLine) {
    const std::size_t end = std::min(first + kGpusInLine, gpus.size());
    std::vector<Row> rows = {{{""}}};
    for (std::size_t i = 0; i < gpus.size(); ++i) {
      const std::string name = "GPU" + gpus[i].TextAt("index");
      if (i >= first && i < end) rows.front().cells.push_back(name);
      Row row{{name}};
      for (std::size_t to = first; to < end; ++to) {
        const std::string link = links[i].items()[to].Text();
        row.cells.push_back(link);
        words.insert(link.starts_with("NV") ? "NV#" : link);
      }
      row.cells.push_back(gpus[i].TextAt("numaNode"));
      rows.push_back(std::move(row));
    }
    rows.front().cells.emplace_back("NUMA node");
    AddTable(rows, /*may_cut=*/{}, /*colour=*/false, out);
    out += '\n';
  }
  constexpr std::pair<std::string_view, std::string_view> kMeanings[] = {
      {"NV#", "this number of NVLinks"},
      {"PIX", "at most one PCIe bridge"},
      {"PXB", "several PCIe bridges, but not the CPU"},
      {"PHB", "a PCIe host bridge, usually the CPU"},
      {"NODE", "several PCIe host bridges of one NUMA node"},
      {"SYS", "the connection between NUMA nodes"},
      {"?", "not read yet"}};
  for (const auto& [word, meaning] : kMeanings) {
    if (words.contains(std::string(word))) out += fmt::format("{:5} {}\n", word, meaning);
  }
  return out;
}

std::string RequestText(const doc::Value& document, const doc::Value& answer) {
  const std::vector<doc::Value>& devices = answer.At("devices").items();
  std::vector<std::string> names;  // "3", or a MIG device "3:1"
  std::set<std::size_t> chosen;    // positions of their GPUs
  const std::vector<doc::Value>& gpus = document.At("gpus").items();
  for (const doc::Value& device : devices) {
    names.push_back(device.Text());
    const std::string index(Split(names.back(), ':').front());
    for (std::size_t i = 0; i < gpus.size(); ++i) {
      if (gpus[i].TextAt("index") == index) chosen.insert(i);
    }
  }
  std::string out =
      Wrap(fmt::format("A request for {} × {} would get GPU{} {}.", devices.size(),
                       answer.TextAt("resource"), names.size() > 1 ? "s" : "", Join(names, ", ")),
           0);

  std::map<std::string, int> links;
  std::set<std::string> numa_nodes;
  for (const std::size_t a : chosen) {
    numa_nodes.insert(gpus[a].TextAt("numaNode"));
    for (const std::size_t b : chosen) {
      const std::vector<doc::Value>& rows = document.At("links").items();
      if (a < b && a < rows.size() && b < rows[a].items().size())
        ++links[rows[a].items()[b].Text()];
    }
  }
  std::string why = fmt::format("{} are free. ", answer.TextAt("free"));
  const std::string policy = answer.TextAt("policy");
  if (answer.TextAt("free") == std::to_string(devices.size())) {
    why += "There is no other choice.";
  } else if (policy == "distributed") {
    why += "The GPUs with the fewest users come first (distributed).";
  } else if (policy == "packed") {
    why += "The GPUs with the most users come first, so that whole GPUs stay free (packed).";
  } else if (devices.size() == 1) {
    why += "No free GPU has slower links than this one, so fast pairs stay free.";
  } else {
    why +=
        "These have the fastest links (NVLink first, then PCIe), and leave fast ones for the next "
        "pods.";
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
