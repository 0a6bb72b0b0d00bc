#include "status/page.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstdlib>
#include <iterator>
#include <map>
#include <set>
#include <type_traits>
#include <utility>
#include <vector>

#include "base/text.h"
#include "page_assets.h"
#include "report/use.h"
#include "status/status_text.h"

namespace ndp::status {
namespace {

std::string Escape(std::string_view text) {
  std::string out;
  for (const char c : text) {
    switch (c) {
      case '&':
        out += "&amp;";
        break;
      case '<':
        out += "&lt;";
        break;
      case '>':
        out += "&gt;";
        break;
      case '"':
        out += "&quot;";
        break;
      default:
        out += c;
    }
  }
  return out;
}

// The classes of page.css.
std::string_view ClassOf(Tone tone) {
  constexpr std::string_view kClasses[] = {"good", "off", "warn", "bad"};
  return kClasses[static_cast<std::size_t>(tone)];
}

std::string_view ClassOf(const GpuReport& gpu) {
  return ClassOf(gpu.only_degraded() ? Tone::kWarn : report::InfoOf(gpu.state).tone);
}

std::string Headline(const GpuReport& gpu) {
  return gpu.only_degraded() ? "degraded" : gpu.StateText();
}

// The number of devices that the GPU is offered as.
std::int64_t PartsOf(const GpuReport& gpu) {
  std::int64_t parts = 0;
  for (const auto& [resource, count] : gpu.offered) parts += count;
  return parts;
}

// The number of NVLinks between two GPUs, from "NV18".
int NvLinks(const std::string& text) {
  return text.starts_with("NV") ? std::atoi(text.c_str() + 2) : 0;
}

class Page {
 public:
  explicit Page(const NodeReport& status) : status_(status), gpus_(AllGpus(status)) {}

  std::string Render(std::string_view nonce) {
    const std::string& summary = status_.summary;
    const Tone tone = NodeTone(status_);
    Add("<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{}</title>"
        "<meta name=\"viewport\" content=\"width=device-width\">",
        summary);
    // A dot in the tab shows whether all is well.
    Add("<link rel=\"icon\" href=\"data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' "
        "viewBox='0 0 8 8'%3E%3Ccircle cx='4' cy='4' r='4' fill='{}'/%3E%3C/svg%3E\">",
        tone == Tone::kBad    ? "crimson"
        : tone == Tone::kGood ? "limegreen"
                              : "orange");
    Add("<noscript><meta http-equiv=\"refresh\" content=\"30\"></noscript><style nonce=\"{}\">",
        nonce);
    out_ += kStyle;
    // The links of the GPU under the pointer.
    for (const GpuReport& gpu : gpus_) {
      Add("main:has(#t{0}:is(:hover,:focus-visible)) .l{0}{{stroke-opacity:1}}\n", IdOf(gpu));
    }
    Add("</style></head><body><p id=\"lost\" role=\"alert\"></p><main>");
    // Always the same number of parts, so that the script finds each again.
    AddHead(summary, ClassOf(tone));
    Add("<div>");
    AddConditions(status_.conditions, /*subjects=*/true);
    Add("</div><div>");
    AddMachine();
    Add("</div><div>");
    AddUse();
    Add("</div>");
    AddResources();
    Add("<div class=\"columns\">");
    AddChanges("");
    AddSettings();
    Add("</div>");
    Add("<footer><a href=\"status.json\">status.json</a><a href=\"metrics\">metrics</a>{}</footer>",
        status_.version);
    for (const GpuReport& gpu : gpus_) AddPanel(gpu);
    Add("</main><script nonce=\"{}\">", nonce);
    out_ += kScript;
    out_ += "</script></body></html>\n";
    return std::move(out_);
  }

 private:
  template <typename T>
  static constexpr bool kIsText = std::is_convertible_v<const T&, std::string_view>;
  template <typename T>
  using Safe = std::conditional_t<kIsText<T>, std::string, T>;

  // Escapes every text among the arguments.
  template <typename... Args>
  void Add(fmt::format_string<Safe<Args>...> format, const Args&... args) {
    [[maybe_unused]] const auto safe = [](const auto& arg) {
      if constexpr (kIsText<std::remove_cvref_t<decltype(arg)>>) {
        return Escape(arg);
      } else {
        return arg;
      }
    };
    fmt::format_to(std::back_inserter(out_), format, safe(args)...);
  }

  // For the IDs of elements. Two GPUs can have the same index.
  std::int64_t IdOf(const GpuReport& gpu) const {
    const auto key = [](const GpuReport& each) { return std::pair(each.index, each.uuid); };
    return std::ranges::find(gpus_, key(gpu), key) - gpus_.begin();
  }

  // With `commands` in another font.
  void AddProse(std::string_view text) {
    for (bool code = false; !text.empty(); code = !code) {
      const std::size_t end = std::min(text.find('`'), text.size());
      if (code) {
        Add("<code>{}</code>", text.substr(0, end));
      } else {
        Add("{}", text.substr(0, end));
      }
      text.remove_prefix(std::min(end + 1, text.size()));
    }
  }

  void AddTime(const std::string& time) {
    if (!time.empty())
      Add("<time datetime=\"{0}\" title=\"{0}\">{1}</time>", time, Ago(status_, time));
  }

  // How many GPUs are available, and what is wrong with the others.
  void AddHead(std::string_view summary, std::string_view tone) {
    const std::size_t end = std::min(summary.find(". "), summary.size());
    const std::string_view first = summary.substr(0, end + 1);
    Add("<h1 aria-live=\"polite\" class=\"{}\">{}", tone, first);
    if (first.size() < summary.size()) Add(" <em>{}</em>", summary.substr(first.size() + 1));
    Add("</h1><p class=\"facts\">");
    std::map<std::string, int> models;
    for (const GpuReport& gpu : gpus_) ++models[ShortModel(gpu)];
    for (const auto& [model, count] : models) {
      if (!model.empty()) Add("<span>{} × {}</span>", count, model);
    }
    if (const std::string& driver = status_.driver.version; !driver.empty()) {
      Add("<span>driver {}</span>", driver);
    }
    Add("</p>");
  }

  // Conditions of the same devices share a box, and so do devices with the same conditions.
  void AddConditions(std::vector<ConditionReport> conditions, bool subjects) {
    std::ranges::stable_sort(conditions, {}, [](const ConditionReport& each) {
      return std::pair(!each.blocks, each.index);
    });
    struct Box {
      std::vector<const ConditionReport*> conditions;
      std::vector<std::string> subjects;
    };
    std::vector<std::pair<std::string, std::vector<const ConditionReport*>>> by_subject;
    for (const ConditionReport& condition : conditions) {
      const std::string index =
          condition.index ? GpuName(status_, *condition.index, condition.target.gpu) : "";
      const std::string& resource = condition.target.resource;
      const std::string subject = !index.empty()      ? index
                                  : !resource.empty() ? resource
                                                      : condition.target.gpu;
      auto at = std::ranges::find(by_subject, subject, [](const auto& each) { return each.first; });
      if (at == by_subject.end()) at = by_subject.insert(at, {subject, {}});
      const auto same = [&](const Condition* other) { return other->message == condition.message; };
      if (std::ranges::none_of(at->second, same)) at->second.push_back(&condition);
    }
    std::vector<Box> boxes;
    for (auto& [subject, its] : by_subject) {
      const auto alike = std::ranges::find_if(boxes, [&](const Box& box) {
        return std::ranges::equal(box.conditions, its, [](const auto* a, const auto* b) {
          return a->message == b->message && a->next_step == b->next_step;
        });
      });
      if (alike != boxes.end()) {
        alike->subjects.push_back(subject);
      } else {
        boxes.push_back({.conditions = its, .subjects = {subject}});
      }
    }
    if (boxes.empty()) return;
    Add("<ul class=\"todo\">");
    for (const Box& box : boxes) {
      const bool blocks = std::ranges::any_of(box.conditions, &Condition::blocks);
      const bool fenced = box.conditions.front()->cause == Cause::kOperator;
      Add("<li class=\"{}\">", fenced ? "off" : blocks ? "bad" : "warn");
      const Condition* next = nullptr;  // with the most drastic remedy
      for (const ConditionReport* condition : box.conditions) {
        Add("<p>");
        if (subjects && condition == box.conditions.front()) {
          AddSubject(box.subjects, condition->index.has_value());
        }
        AddProse(condition->message);
        Add(" ");
        AddTime(report::TimeOf(condition->since));
        Add("</p>");
        if (condition->next_step.empty() || condition->remedy == Remedy::kWait) continue;
        if (next == nullptr || condition->remedy > next->remedy) next = condition;
      }
      if (next != nullptr) {
        Add("<p><strong>What to do:</strong> ");
        AddProse(next->next_step);
        Add("</p>");
      }
      Add("</li>");
    }
    Add("</ul>");
  }

  void AddSubject(const std::vector<std::string>& subjects, bool gpu) {
    const std::string& first = subjects.front();
    const std::string_view kind = !gpu ? "" : subjects.size() > 1 ? "GPUs " : "GPU ";
    if (!first.empty()) Add("<strong class=\"state\">{}{}</strong> ", kind, Join(subjects, ", "));
  }

  // Where the middle of a GPU is in the picture.
  struct Place {
    bool right = false;
    double y = 0;  // rem
  };

  // GPUs left and right, grouped by NUMA node, and between them their NVLinks.
  void AddMachine() {
    if (gpus_.empty()) return;
    std::vector<std::pair<std::string, std::vector<const GpuReport*>>> nodes;
    for (const GpuReport& gpu : gpus_) {
      const std::string node = NumberText(gpu.numa_node);
      auto at = std::ranges::find(nodes, node, [](const auto& each) { return each.first; });
      if (at == nodes.end()) at = nodes.insert(at, {node, {}});
      at->second.push_back(&gpu);
    }
    if (nodes.size() == 1 && gpus_.size() > 1) {
      auto& all = nodes.front().second;
      const auto half = all.begin() + static_cast<std::ptrdiff_t>((all.size() + 1) / 2);
      const std::vector<const GpuReport*> rest(half, all.end());
      all.erase(half, all.end());
      nodes.emplace_back(nodes.front().first, rest);
    }

    const bool linked = std::ranges::any_of(
        status_.links, [](const auto& row) { return std::ranges::any_of(row, NvLinks); });
    Add("<section aria-label=\"GPUs\"><div class=\"machine{}\"><div>", linked ? "" : " plain");
    std::map<std::int64_t, Place> places;
    std::size_t placed = 0;
    Place next;
    double height = 0;
    for (const auto& [node, gpus] : nodes) {
      if (!next.right && placed > 0 && placed * 2 + gpus.size() > gpus_.size()) {
        next = {.right = true, .y = 0};
        Add("</div>");
        if (linked) Add("<div class=\"links\"><!--links--></div>");
        Add("<div>");
      }
      if (!node.empty()) {
        Add("<h2>NUMA node {}</h2>", node);
        next.y += kHeadingHeight;
      }
      for (const GpuReport* gpu : gpus) {
        AddTile(*gpu);
        places[IdOf(*gpu)] = {.right = next.right, .y = next.y + kTileMiddle};
        next.y += kTileHeight;
      }
      placed += gpus.size();
      height = std::max(height, next.y);
    }
    Add("</div></div>");
    if (linked) AddLinks(places, height);
    Add("</section>");
  }

  void AddTile(const GpuReport& gpu) {
    const std::int64_t parts = PartsOf(gpu);
    const std::int64_t in_use = gpu.in_use;
    // The headline counts both free GPUs and those in use as available.
    const bool available = gpu.state == GpuState::kAvailable && !gpu.degraded;
    const bool used = available && gpu.occupancy == report::Occupancy::kHeld;
    const std::string state =
        available && gpu.occupancy == report::Occupancy::kFree ? "free" : Headline(gpu);
    Add("<button class=\"gpu {0}\" id=\"t{1}\" popovertarget=\"g{1}\"><b>{2}</b><span>",
        used ? "use" : ClassOf(gpu), IdOf(gpu), gpu.index);
    Add("<span class=\"state\">{}</span>", !used ? state
                                           : parts > 1
                                               ? fmt::format("{} of {} in use", in_use, parts)
                                               : "in use");
    const std::vector<std::string>& pods = gpu.pods;
    if (!pods.empty()) {
      const std::size_t slash = pods.front().find('/');
      const std::string name =
          slash == std::string::npos ? "a pod" : pods.front().substr(slash + 1);
      Add("<span>{}{}</span>", name, pods.size() > 1 ? fmt::format(" +{}", pods.size() - 1) : "");
    }
    Add("<span class=\"soft\">{}</span></span>", ShortModel(gpu));
    AddParts(gpu, parts, in_use);
    Add("</button>");
  }

  // A bar with the MIG devices or shares of the GPU.
  void AddParts(const GpuReport& gpu, std::int64_t parts, std::int64_t in_use) {
    constexpr std::int64_t kMaxShares = 16;  // that can be told apart
    const std::vector<report::MigReport>& migs = gpu.mig_devices;
    if (migs.empty() && (parts < 2 || parts > kMaxShares)) return;
    Add("<span class=\"parts\" aria-hidden=\"true\">");
    for (const report::MigReport& mig : migs) {
      const std::string& profile = mig.profile;
      Add("<i class=\"s{} {}\">{}</i>", mig.slices.value_or(0),
          !mig.reason.empty() ? "bad"
          : mig.pods.empty()  ? ""
                              : "use",
          profile.substr(0, profile.find('.')));
    }
    for (std::int64_t i = 0; migs.empty() && i < parts; ++i) {
      Add("<i class=\"{}\"></i>", i < in_use ? "use" : "");
    }
    Add("</span>");
  }

  void AddLinks(const std::map<std::int64_t, Place>& places, double height) {
    std::string svg = fmt::format(
        "<svg viewBox=\"0 0 100 {}\" preserveAspectRatio=\"none\" aria-hidden=\"true\">", height);
    std::set<int> counts;
    const std::vector<GpuReport>& gpus = status_.gpus;
    for (std::size_t a = 0; a < status_.links.size(); ++a) {
      for (std::size_t b = a + 1; b < status_.links.size(); ++b) {
        const int count = NvLinks(status_.links[a][b]);
        counts.insert(count);
        if (count == 0) continue;
        const std::int64_t from = IdOf(gpus[a]);
        const std::int64_t to = IdOf(gpus[b]);
        const Place& one = places.at(from);
        const Place& other = places.at(to);
        const auto x = [](const Place& place) { return place.right ? 100 : 0; };
        // Two on the same side have a bow between them, and it is wider if they are far apart.
        const double far = std::min(20 + std::abs(one.y - other.y) * 2.5, 62.0);
        const double bend = one.right != other.right ? 50 : one.right ? 100 - far : far;
        svg += fmt::format("<path class=\"l{} l{}{}\" d=\"M{} {}C{} {} {} {} {} {}\"/>", from, to,
                           count > 1 && count <= kFewLinks ? " thick" : "", x(one), one.y, bend,
                           one.y, bend, other.y, x(other), other.y);
      }
    }
    const std::string_view mark = "<!--links-->";
    out_.replace(out_.rfind(mark), mark.size(), svg + "</svg>");
    Add("<p class=\"caption soft\">");
    if (counts.size() == 1) {
      Add("NVLink connects all GPUs, with {} links between any two.", *counts.begin());
    } else {
      Add("The lines are NVLinks. A thick line stands for several.");
    }
    Add("</p>");
  }

  void AddUse() {
    if (std::ranges::none_of(gpus_, [](const GpuReport& gpu) { return gpu.use.has_value(); }))
      return;
    Add("<section aria-labelledby=\"use\"><h2 id=\"use\">Use</h2><table "
        "class=\"figures\"><thead><tr>"
        "<th scope=\"col\">GPU</th>");
    for (const char* name : {"Load", "Memory", "Power", "Temp."}) {
      Add("<th scope=\"col\" class=\"n\">{}</th>", name);
    }
    Add("<th scope=\"col\" class=\"wide\">Pods</th></tr></thead><tbody>");
    for (const GpuReport& gpu : gpus_) {
      if (!gpu.use) continue;
      const report::UseTexts use = report::TextsOf(status_, gpu);
      Add("<tr><th scope=\"row\">{}</th>", gpu.index);
      for (const std::string& text : {use.load, use.memory, use.power, use.temperature}) {
        Add("<td class=\"n\">{}</td>", text);
      }
      Add("<td class=\"wide\">{}", PodsText(gpu, gpu.pods, ""));
      if (!use.idle.empty()) Add(" <span class=\"soft\">GPU idle for {}</span>", use.idle);
      Add("</td></tr>");
    }
    Add("</tbody></table></section>");
  }

  void AddResources() {
    Add("<section aria-labelledby=\"resources\"><h2 id=\"resources\">Resources</h2>");
    if (status_.uses_dra) Add("<p>Offered through Dynamic Resource Allocation.</p>");
    if (status_.resources.empty()) {
      Add("<p>No resource is offered to the kubelet.</p></section>");
      return;
    }
    Add("<table><thead><tr><th scope=\"col\">Name</th><th scope=\"col\" class=\"n\">In use</th>"
        "<th scope=\"col\" class=\"n\">Healthy</th><th scope=\"col\" class=\"n\">Total</th>"
        "<th scope=\"col\" class=\"wide\">Kubelet</th></tr></thead><tbody>");
    for (const report::ResourceReport& resource : status_.resources) {
      const report::RegistrationReport& registration = resource.registration;
      const std::optional<bool> registered = registration.registered;
      Add("<tr><th scope=\"row\">{}</th><td class=\"n\">{}</td><td class=\"n\">{}</td>"
          "<td class=\"n\">{}</td><td class=\"{}\">",
          resource.name, resource.in_use, resource.healthy, resource.capacity,
          registered == false ? "" : "wide");
      if (registered == true) {
        Add("registered ");
        AddTime(registration.since);
      } else if (registered == false) {
        const std::string& error = registration.last_error;
        Add("<strong class=\"state bad\">not registered</strong> {}",
            error.empty() ? "the kubelet does not answer" : error);
      }
      Add("</td></tr>");
    }
    Add("</tbody></table></section>");
  }

  void AddSettings() {
    Add("<section aria-labelledby=\"settings\"><h2 id=\"settings\">Configuration</h2>");
    const std::vector<report::ChangedSetting>& changed = status_.changed_settings;
    if (changed.empty()) {
      Add("<p>All settings have their defaults.</p></section>");
      return;
    }
    Add("<table><tbody>");
    for (const report::ChangedSetting& setting : changed) {
      Add("<tr><th scope=\"row\">{}</th><td>{}<br><small>{}</small></td></tr>", setting.name,
          setting.value, setting.origin);
    }
    Add("</tbody></table></section>");
  }

  // The changes of one GPU, or all changes if `uuid` is empty.
  void AddChanges(const std::string& uuid) {
    std::vector<const report::Change*> changes;
    for (const report::Change& change : status_.recent_changes) {
      if (uuid.empty() || change.gpu == uuid) changes.push_back(&change);
    }
    if (changes.empty()) return;
    if (uuid.empty()) {
      Add("<section aria-labelledby=\"changes\"><h2 id=\"changes\">Recent changes</h2>");
    } else {
      Add("<h3>History</h3>");
    }
    Add("<ol class=\"changes\">");
    for (const report::Change* change : changes) {
      Add("<li>");
      AddTime(change->time);
      Add("<span>");
      const std::string gpu = NumberText(change->index);
      if (uuid.empty() && !gpu.empty()) Add("<strong>GPU {}</strong> ", gpu);
      AddProse(change->text);
      Add("</span></li>");
    }
    Add("</ol>");
    if (uuid.empty()) Add("</section>");
  }

  void AddFact(std::string_view name, const std::string& value) {
    if (!value.empty()) Add("<dt>{}</dt><dd>{}</dd>", name, value);
  }

  // What a click on a GPU shows.
  void AddPanel(const GpuReport& gpu) {
    const std::string& uuid = gpu.uuid;
    const std::string index = fmt::to_string(gpu.index);
    const std::string state = Headline(gpu);
    Add("<div class=\"panel\" id=\"g{0}\" popover role=\"dialog\" aria-labelledby=\"h{0}\">"
        "<button class=\"close\" popovertarget=\"g{0}\" popovertargetaction=\"hide\" "
        "aria-label=\"Close\" autofocus>×</button>"
        "<h2 id=\"h{0}\">GPU {3} <span class=\"state {1}\">{2}</span></h2>",
        IdOf(gpu), ClassOf(gpu), state, index);
    std::vector<ConditionReport> conditions;
    for (const ConditionReport& condition : status_.conditions) {
      if (!uuid.empty() && condition.target.gpu == uuid) conditions.push_back(condition);
    }
    AddConditions(conditions, /*subjects=*/false);
    Add("<dl>");
    AddFact("Used by", PodsText(gpu, gpu.pods, "no pod"));
    if (!gpu.claims.empty()) AddFact("Claims", Join(gpu.claims, ", "));
    for (const report::MigReport& mig : gpu.mig_devices) {
      AddFact("MIG " + mig.profile,
              mig.reason.empty() ? PodsText(gpu, mig.pods, "free") : mig.reason);
    }
    for (const auto& [resource, count] : gpu.offered) {
      AddFact("Offered as", fmt::format("{} × {}", count, resource));
    }
    AddFact("Excluded", gpu.excluded);
    AddFact("Why", gpu.state == GpuState::kUnreadable ? gpu.reason : "");
    for (const auto& device : status_.not_offered) {
      const std::string& which = device.index;
      if (which == index || which.starts_with(index + ":")) {
        AddFact(which == index ? "Not offered" : "Not offered: " + which, device.reason);
      }
    }
    AddFact("Model", gpu.name);
    if (gpu.memory_mib) AddFact("Memory", fmt::format("{} GiB", *gpu.memory_mib >> 10));
    AddFact("NVLink", LinksOf(uuid));
    AddFact("NUMA node", NumberText(gpu.numa_node));
    AddFact("PCI address", gpu.pci_bus_id);
    AddFact("UUID", gpu.uuid);
    Add("</dl>");
    if (!uuid.empty()) AddChanges(uuid);
    Add("</div>");
  }

  // "18 links to GPUs 0, 1, 2".
  std::string LinksOf(const std::string& uuid) const {
    const std::vector<GpuReport>& gpus = status_.gpus;
    const std::vector<std::vector<std::string>>& links = status_.links;
    std::map<int, std::vector<unsigned>, std::greater<>> by_count;
    for (std::size_t a = 0; a < links.size(); ++a) {
      if (gpus[a].uuid != uuid) continue;
      for (std::size_t b = 0; b < links.size(); ++b) {
        const int count = NvLinks(links[a][b]);
        if (count > 0) by_count[count].push_back(gpus[b].index);
      }
    }
    std::vector<std::string> parts;
    for (const auto& [count, to] : by_count) {
      parts.push_back(fmt::format("{} link{} to GPU{} {}", count, count == 1 ? "" : "s",
                                  to.size() == 1 ? "" : "s", fmt::join(to, ", ")));
    }
    return Join(parts, "; ");
  }

  // In rem, as in page.css.
  static constexpr double kTileHeight = 5.25;
  static constexpr double kHeadingHeight = 2.25;
  static constexpr double kTileMiddle = 2.3;
  static constexpr int kFewLinks = 4;  // more come from NVSwitches, the same for all pairs

  const NodeReport& status_;
  std::vector<GpuReport> gpus_;  // with those that cannot be read
  std::string out_;
};

}  // namespace

std::string RenderPage(const NodeReport& status, std::string_view nonce) {
  return Page(status).Render(nonce);
}

}  // namespace ndp::status
