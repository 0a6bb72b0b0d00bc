#include "status/status_text.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <map>
#include <optional>
#include <ranges>
#include <set>
#include <string_view>
#include <utility>
#include <vector>

#include "base/one_line.h"
#include "base/text.h"
#include "report/mig_labels.h"
#include "report/use.h"

namespace ndp::status {
namespace {

constexpr std::size_t kColumns = 80;

// Conditions that block no device, but that the headline must not leave out.
struct NodeNotice {
  Reason::Id reason;
  std::string_view text;
  Tone tone;
};
constexpr NodeNotice kNodeNotices[] = {
    {Reason::kOtherPlugin, "Another device plugin runs on this node.", Tone::kWarn},
    {Reason::kDraUnavailable, "DRA cannot be used.", Tone::kWarn},
    {Reason::kNoCdiInRuntime, "DRA needs CDI in the container runtime.", Tone::kWarn},
    {Reason::kSlicesNotPublished, "The scheduler does not have the present devices.", Tone::kBad},
    {Reason::kConfigInvalid, "The configuration is invalid.", Tone::kBad},
    {Reason::kMigModeIgnored, "GPUs in MIG mode are offered whole, and pods cannot use them.",
     Tone::kBad},
    {Reason::kMigLayoutRefused, "The MIG layout is refused.", Tone::kWarn},
    {Reason::kMigManagerRuns, "The MIG layout is left to NVIDIA's MIG manager.", Tone::kWarn},
    {Reason::kMemoryLimitNotEnforced, "Memory limits are not enforced.", Tone::kWarn},
    {Reason::kMpsLimitRefused, "MPS has refused a limit.", Tone::kWarn}};

struct Row {
  std::vector<std::string> cells;
  bool bad = false;  // red
};

// The first row has the headings. Empty columns are left out. If the table is too wide,
// the columns `may_cut` are cut, the widest first.
void AddTable(std::vector<Row> rows, const std::vector<std::size_t>& may_cut, bool colour,
              std::string& out) {
  constexpr std::size_t kMinWidth = 8;
  for (Row& row : rows) {
    for (std::string& cell : row.cells) cell = OneLine(cell);
  }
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

}  // namespace

std::string Ago(const NodeReport& node, const std::string& then) {
  const auto now = ParseWallTime(node.time);
  const auto from = ParseWallTime(then);
  if (!now || !from) return then;
  constexpr std::pair<int, std::string_view> kUnits[] = {
      {86400, "days"}, {3600, "hours"}, {60, "minutes"}, {1, "seconds"}};
  for (const auto& [seconds, unit] : kUnits) {
    const auto count = (std::chrono::floor<std::chrono::seconds>(*now) -
                        std::chrono::floor<std::chrono::seconds>(*from))
                           .count() /
                       seconds;
    if (count >= 2) return fmt::format("{} {} ago", count, unit);
  }
  return "just now";
}

std::string WrapStep(std::string_view text, std::size_t indent) {
  std::string out;
  std::string line;
  while (!text.empty()) {
    const std::size_t end = std::min({text.find(": "), text.find("; "), text.size() - 1}) + 1;
    const std::string_view clause = text.substr(0, end);
    text.remove_prefix(end);
    // A clause that needs several lines anyway may as well begin in this one.
    const bool fits_alone = indent + TextWidth(Trim(clause)) <= kColumns;
    const std::string wrapped = Wrap(line + std::string(clause), indent);
    if (fits_alone &&
        std::ranges::count(wrapped, '\n') > std::ranges::count(Wrap(line, indent), '\n')) {
      out += Wrap(line, indent);
      line = std::string(indent, ' ').append(Trim(clause));
    } else {
      line += clause;
    }
  }
  return out + Wrap(line, indent);
}

namespace {

// "  3", or "  3 (0000:61:00.0)"
std::string GpuCell(const NodeReport& node, const GpuReport& gpu) {
  return fmt::format("{:>3}", gpu.index) +
         GpuName(node, gpu.index, gpu.uuid).substr(fmt::to_string(gpu.index).size());
}

// "`ndp resume`", or "2026-01-02 03:10:00 UTC"
std::string ReleaseEnd(const report::DriverReport& driver) {
  if (driver.released_until.empty()) return "`ndp resume`";
  std::string time = driver.released_until.substr(0, driver.released_until.find_first_of(".Z"));
  std::ranges::replace(time, 'T', ' ');
  return time + " UTC";
}

void AddDriver(const NodeReport& node, std::string& out) {
  const report::DriverReport& driver = node.driver;
  if (const std::string& since = driver.released_since; !since.empty()) {
    out += Wrap(fmt::format("driver: released {}; {}. `ndp resume` ends it{}", Ago(node, since),
                            driver.closed == true ? "it is closed, and GPUs are not watched"
                                                  : "it is still open, so do not change a GPU yet",
                            driver.released_until.empty() ? "" : " early"),
                2);
  }
  if (const std::string& version = driver.version; !version.empty()) {
    const std::string& last = driver.last_answer;
    out += Wrap("driver: " + version + (last.empty() ? "" : ", last answer " + Ago(node, last)), 2);
  }
  if (!driver.kernel_log_error.empty()) {
    out += Wrap("the kernel log is not read: " + driver.kernel_log_error, 2);
  }
}

void AddUseTable(const NodeReport& node, std::string& out) {
  std::vector<Row> rows = {{{"GPU", "LOAD", "MEMORY", "POWER", "TEMP", "IDLE", "PODS"}}};
  for (const GpuReport& gpu : node.gpus) {
    if (!gpu.use) continue;
    const report::UseTexts use = report::TextsOf(node, gpu);
    rows.push_back({{GpuCell(node, gpu), use.load, use.memory, use.power, use.temperature, use.idle,
                     PodsText(gpu, gpu.pods, "")}});
  }
  if (rows.size() == 1) return;
  out += '\n';
  AddTable(rows, /*may_cut=*/{6}, /*colour=*/false, out);
}

using Conditions = std::vector<const ConditionReport*>;

// What is wrong with `subject`, each with its next step. Those of many devices that are alike
// become one.
void AddConditions(const NodeReport& node, std::string_view subject, const Conditions& conditions,
                   std::string& out) {
  const auto key = [](const ConditionReport* condition) {
    return std::pair(condition->reason.name(), condition->message);
  };
  std::set<std::pair<std::string, std::string>> told;
  std::string last_next;
  for (const ConditionReport* condition : conditions) {
    if (!told.insert(key(condition)).second) continue;
    const auto& [reason, message] = key(condition);
    const auto devices = std::ranges::count(conditions, key(condition), key);
    std::string text = fmt::format("{}: {} ({}", subject, message, reason);
    if (const auto instance = condition->target.gpu_instance) {
      text += fmt::format(", GPU instance {}", *instance);
    }
    if (devices > 1) text += fmt::format(", {} devices", devices);
    if (condition->count != 1) text += fmt::format(", {} times", condition->count);
    if (condition->since) text += ", " + Ago(node, report::TimeOf(condition->since));
    out += Wrap(text + ")", 2);
    const std::string& next = condition->next_step;
    // Several faults often need the same reset.
    if (!next.empty() && !last_next.starts_with(next)) out += WrapStep("  next: " + next, 2);
    last_next = next;
  }
}

// The newest ones; `uuid`: only those of this GPU, or empty for all.
void AddChanges(const NodeReport& node, std::string_view uuid, std::string& out) {
  constexpr int kMaxShown = 10;
  int shown = 0;
  for (const report::Change& change : node.recent_changes) {
    if ((!uuid.empty() && change.gpu != uuid) || shown == kMaxShown) continue;
    if (shown++ == 0) out += "\nrecent changes:\n";
    const std::string gpu = change.index ? GpuName(node, *change.index, change.gpu) : "";
    out += Wrap(fmt::format("  {:14} {}{}", Ago(node, change.time),
                            gpu.empty() ? "" : fmt::format("GPU {}: ", gpu), change.text),
                17);
  }
}

void AddResource(const report::ResourceReport& resource, const Conditions& conditions,
                 std::string& out) {
  const int capacity = resource.capacity;
  std::string text = fmt::format("{}: {} device{}, {} Healthy", resource.name, capacity,
                                 capacity == 1 ? "" : "s", resource.healthy);
  const report::RegistrationReport& registration = resource.registration;
  if (registration.registered == false) {
    const std::string& error = registration.last_error;
    text += fmt::format(", not registered at the kubelet: {}",
                        error.empty() ? "it does not answer yet" : error);
  }
  const auto leaving = [&](const Reason& reason, std::string_view why) {
    const auto count = resource.unhealthy.find(reason.name());
    const bool told = std::ranges::any_of(
        conditions, [&](const Condition* each) { return each->reason == reason; });
    if (count == resource.unhealthy.end() || told) return;
    text += fmt::format("; {} of them {}", count->second, why);
  };
  leaving(Reason::kHeldByPod,
          "are not offered any more, and stay listed until their pods have ended");
  leaving(Reason::kNotOffered, "are not offered any more, and leave the list in a few seconds");
  out += Wrap(text, 2);
}

// "needs a reset (Xid79)"
std::string StateOf(const GpuReport& gpu) {
  if (gpu.only_degraded()) return "degraded";
  const bool says_why = gpu.reason.empty() || gpu.state == GpuState::kUnreadable ||
                        gpu.state == GpuState::kFenced || gpu.state == GpuState::kUnhealthy;
  return says_why ? gpu.StateText() : fmt::format("{} ({})", gpu.StateText(), gpu.reason);
}

// "7 × mig-1g.10gb"
std::string OfferedText(const GpuReport& gpu) {
  std::vector<std::string> parts;
  for (const auto& [resource, count] : gpu.offered) {
    constexpr std::string_view kDomain = "nvidia.com/";
    const std::string name = resource.substr(resource.starts_with(kDomain) ? kDomain.size() : 0);
    parts.push_back(fmt::format("{} × {}", count, name));
  }
  return Join(parts, ", ");
}

// "is fenced", or for several GPUs "are fenced". `text` begins with the text of the state.
std::string Predicate(GpuState state, const std::string& text, bool several) {
  const std::string_view plural = report::InfoOf(state).plural;
  if (plural.empty()) return (several ? "are " : "is ") + text;
  return several ? std::string(plural) : text;
}

bool IsAsWanted(const GpuReport& gpu) {
  return (gpu.state == GpuState::kAvailable && !gpu.degraded) || gpu.state == GpuState::kExcluded;
}

}  // namespace

std::string ShortModel(const GpuReport& gpu) {
  std::string model = gpu.name;
  for (const std::string_view maker : {"NVIDIA ", "Tesla "}) {
    if (model.starts_with(maker)) model.erase(0, maker.size());
  }
  return model;
}

std::vector<GpuReport> AllGpus(const NodeReport& node) {
  std::vector<GpuReport> gpus = node.gpus;
  for (const auto& [index, reason] : node.unreadable_gpus) {
    const auto at = std::ranges::lower_bound(gpus, index, {}, &GpuReport::index);
    if (at != gpus.end() && at->index == index) continue;  // it was readable before
    gpus.insert(at, {.index = index,
                     .health = report::Health::kUnhealthy,
                     .state = GpuState::kUnreadable,
                     .reason = reason});
  }
  return gpus;
}

std::string GpuName(const NodeReport& node, unsigned index, std::string_view uuid) {
  const auto gpu = std::ranges::find(node.gpus, uuid, &GpuReport::uuid);
  const bool unique =
      gpu == node.gpus.end() || std::ranges::count(node.gpus, index, &GpuReport::index) <= 1;
  return unique ? fmt::to_string(index) : fmt::format("{} ({})", index, gpu->pci_bus_id);
}

std::string PodsText(const GpuReport& gpu, const std::vector<std::string>& pods,
                     std::string_view if_free) {
  if (!pods.empty()) return Join(pods, ", ");
  return std::string(gpu.occupancy == report::Occupancy::kUnknown ? "not known" : if_free);
}

std::vector<std::string> UnlistedGpus(const NodeReport& node) {
  std::vector<std::string> addresses;
  for (const Condition& condition : node.conditions) {
    const std::string& gpu = condition.target.gpu;
    if (condition.reason == Reason::kGpuMissing && NormalizePciBusId(gpu)) addresses.push_back(gpu);
  }
  return addresses;
}

std::string Summary(const NodeReport& node) {
  const std::vector<GpuReport> gpus = AllGpus(node);
  const std::vector<std::string> unlisted = UnlistedGpus(node);
  const std::size_t total = gpus.size() + unlisted.size();
  const auto available = std::ssize(gpus) - std::ranges::count(gpus, report::Availability::kNone,
                                                               &GpuReport::availability);
  std::string out = fmt::format("{} GPU{}, {} available.", total, total == 1 ? "" : "s", available);
  const report::DriverReport& driver = node.driver;
  const std::vector<report::ResourceReport>& resources = node.resources;
  if (total == 0 && !resources.empty()) {  // on Tegra and WSL, one device stands for all GPUs
    out = fmt::format("All GPUs are one device, {}.", resources.front().healthy == 0
                                                          ? "which is not available"
                                                          : "which is available");
  } else if (total == 0) {
    const bool is_starting = driver.platform == "unknown" && driver.error.empty();
    out = is_starting ? "The GPUs are not known yet." : "No GPUs.";
  }
  const auto add = [&out](std::string_view sentence) { out.append(" ").append(sentence); };
  std::set<std::string> told;
  for (const GpuReport& first : gpus) {
    const std::string state = first.StateText();
    if (first.state == GpuState::kAvailable || !told.insert(state).second) continue;
    std::vector<std::string> indices;
    for (const GpuReport& gpu : gpus) {
      if (gpu.StateText() == state) indices.push_back(GpuName(node, gpu.index, gpu.uuid));
    }
    const bool several = indices.size() > 1;
    const std::string who =
        several && indices.size() == total
            ? "All"
            : fmt::format("GPU{} {}", several ? "s" : "", fmt::join(indices, ", "));
    add(fmt::format("{} {}.", who, Predicate(first.state, state, several)));
  }
  std::vector<std::string> degraded;
  for (const GpuReport& gpu : gpus) {
    if (!gpu.degraded || gpu.availability == report::Availability::kNone) continue;
    degraded.push_back(GpuName(node, gpu.index, gpu.uuid));
  }
  if (degraded.size() == 1) add(fmt::format("GPU {} is degraded.", degraded.front()));
  if (degraded.size() > 1) add(fmt::format("GPUs {} are degraded.", Join(degraded, ", ")));
  if (node.HasCondition(Reason::kNvSwitchError)) add("An NVSwitch had a fatal error.");
  for (const std::string& address : unlisted) add(fmt::format("GPU {} is missing.", address));
  if (total > 1 && (driver.platform == "tegra" || driver.platform == "wsl"))
    add("They are offered as one device.");
  if (!driver.released_since.empty()) {
    add(fmt::format("The driver is released until {}.", ReleaseEnd(driver)));
  } else if (!driver.error.empty() || node.HasCondition(Reason::kDriverUnavailable)) {
    add("The driver cannot be used.");
  }
  for (const report::ResourceReport& resource : resources) {
    if (resource.registration.registered != false) continue;
    add(fmt::format("{} is not registered at the kubelet.", resource.name));
  }
  for (const NodeNotice& each : kNodeNotices) {
    if (node.HasCondition(each.reason)) add(each.text);
  }
  return out;
}

Tone NodeTone(const NodeReport& node) {
  if (node.HasCondition(Reason::kDriverUnavailable)) return Tone::kBad;
  bool has_healthy = false;
  for (const report::ResourceReport& resource : node.resources) {
    if (resource.registration.registered == false) return Tone::kBad;
    has_healthy = has_healthy || resource.healthy != 0;
  }
  if (!has_healthy || node.HasCondition(Reason::kGpuMissing)) return Tone::kBad;
  bool warn = !node.driver.released_since.empty() || node.HasCondition(Reason::kNvSwitchError);
  for (const NodeNotice& each : kNodeNotices) {
    if (!node.HasCondition(each.reason)) continue;
    if (each.tone == Tone::kBad) return Tone::kBad;
    warn = true;
  }
  for (const GpuReport& gpu : AllGpus(node)) {
    if (report::InfoOf(gpu.state).tone == Tone::kBad) return Tone::kBad;
    warn = warn || !IsAsWanted(gpu);
  }
  return warn ? Tone::kWarn : Tone::kGood;
}

Result<GpuReport> FindGpu(const NodeReport& node, std::string_view name) {
  const std::string pci = NormalizePciBusId(name).value_or("none");
  const auto has_uuid = [name](const auto& device) { return device.uuid == name; };
  std::vector<std::string> indices;
  for (const GpuReport& gpu : AllGpus(node)) {
    indices.push_back(GpuName(node, gpu.index, gpu.uuid));
    if (indices.back() == name || has_uuid(gpu) || gpu.pci_bus_id == pci ||
        std::ranges::any_of(gpu.mig_devices, has_uuid)) {
      return gpu;
    }
  }
  if (indices.empty()) return Error(Code::kNotFound, Summary(node));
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

std::string StatusText(const NodeReport& node, bool colour) {
  std::string out = Wrap(node.summary, 0);

  std::vector<Row> rows = {{{"GPU", "MODEL", "STATE", "OFFERED AS", "PODS"}}};
  bool divided = false;  // by MIG or by sharing
  for (const GpuReport& gpu : AllGpus(node)) {
    const std::string offered = OfferedText(gpu);
    divided = divided || (!offered.empty() && offered != "1 × gpu");
    rows.push_back(
        {{GpuCell(node, gpu), ShortModel(gpu), StateOf(gpu), offered, PodsText(gpu, gpu.pods, "")},
         !IsAsWanted(gpu)});
  }
  if (!divided) {
    for (Row& row : rows) row.cells[3].clear();
  }
  if (rows.size() > 1) out += '\n';
  if (rows.size() > 1) AddTable(rows, /*may_cut=*/{1, 3, 4}, colour, out);
  out += '\n';

  // By what they are about: a resource, a GPU, or (empty) the node.
  std::map<std::string, Conditions> conditions;
  for (const ConditionReport& condition : node.conditions) {
    const std::string& resource = condition.target.resource;
    conditions[resource.empty() ? condition.target.gpu : resource].push_back(&condition);
  }
  const auto take = [&conditions](const std::string& subject) {
    const auto taken = conditions.extract(subject);
    return taken.empty() ? Conditions() : taken.mapped();
  };
  AddConditions(node, "node", take(""), out);
  for (const GpuReport& gpu : node.gpus) {
    AddConditions(node, "GPU " + GpuName(node, gpu.index, gpu.uuid), take(gpu.uuid), out);
  }
  for (const report::ResourceReport& resource : node.resources) {
    const std::string& name = resource.name;
    const Conditions of_resource = take(name);
    AddResource(resource, of_resource, out);
    AddConditions(node, name, of_resource, out);
  }
  if (node.resources.empty()) out += "no resource is offered\n";
  // Of GPUs that were there before the plugin was started, and of resources that are not served.
  for (const auto& [subject, others] : conditions) AddConditions(node, subject, others, out);
  AddDriver(node, out);
  if (node.uses_dra) {
    out += "the GPUs are offered through Dynamic Resource Allocation\n";
  } else if (const auto& list = node.device_list) {
    out +=
        Wrap(fmt::format("containers get their devices by {} ({})", list->strategy, list->why), 2);
  }
  if (node.settings_from_pod) out += Wrap(kSettingsFromPod, 2);
  AddUseTable(node, out);
  AddChanges(node, "", out);
  return out;
}

std::string GpuText(const NodeReport& node, const GpuReport& gpu, const std::string& processes) {
  const std::string subject = "GPU " + GpuName(node, gpu.index, gpu.uuid);
  const std::string& uuid = gpu.uuid;
  std::string out = Wrap(
      fmt::format("{} {}.", subject, Predicate(gpu.state, StateOf(gpu), /*several=*/false)), 0);
  out += '\n';
  const auto add = [&out](std::string_view what, const std::string& text) {
    if (!text.empty()) out += Wrap(fmt::format("{:11}{}", what, text), 11);
  };
  if (uuid.empty()) return out + Wrap(gpu.reason, 0);
  add("model", gpu.name);
  add("UUID", uuid);
  add("PCI", gpu.pci_bus_id);
  add("NUMA node", NumberText(gpu.numa_node));
  add("excluded", gpu.excluded);
  add("offered as", OfferedText(gpu));
  add("pods", PodsText(gpu, gpu.pods, "none"));
  add("claims", Join(gpu.claims, ", "));
  for (const report::MigReport& mig : gpu.mig_devices) {
    const std::string& reason = mig.reason;
    add("MIG", fmt::format("{}: {}{}", mig.profile, PodsText(gpu, mig.pods, "no pod"),
                           reason.empty() ? "" : fmt::format("; Unhealthy ({})", reason)));
  }
  const report::UseTexts use = report::TextsOf(node, gpu);
  add("load", use.load);
  add("idle for", use.idle);
  add("memory", use.memory);
  add("power", use.power);
  add("temp", use.temperature);
  add("processes", processes);

  Conditions conditions;
  for (const ConditionReport& condition : node.conditions) {
    const std::string& resource = condition.target.resource;
    const bool of_all = condition.target.gpu.empty() && condition.blocks &&
                        (resource.empty() || gpu.offered.contains(resource));
    if (of_all || condition.target.gpu == uuid) conditions.push_back(&condition);
  }
  if (!conditions.empty()) out += '\n';
  AddConditions(node, subject, conditions, out);
  AddChanges(node, uuid, out);
  return out;
}

std::string TopologyText(const NodeReport& node) {
  const std::vector<GpuReport>& gpus = node.gpus;
  const std::vector<std::vector<std::string>>& links = node.links;
  if (links.empty() || links.size() != gpus.size()) {
    return gpus.empty() ? Wrap(Summary(node), 0) : "the links have not been read yet\n";
  }
  constexpr std::size_t kGpusInLine = 8;
  std::set<std::string> words;
  std::string out;
  for (std::size_t first = 0; first < gpus.size(); first += kGpusInLine) {
    const std::size_t end = std::min(first + kGpusInLine, gpus.size());
    std::vector<Row> rows = {{{""}}};
    for (std::size_t i = 0; i < gpus.size(); ++i) {
      const std::string name = fmt::format("GPU{}", gpus[i].index);
      if (i >= first && i < end) rows.front().cells.push_back(name);
      Row row{{name}};
      for (std::size_t to = first; to < end; ++to) {
        const std::string& link = links[i][to];
        row.cells.push_back(link);
        words.insert(link.starts_with("NV") ? "NV#" : link);
      }
      row.cells.push_back(NumberText(gpus[i].numa_node));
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
