#include "status/page.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstdlib>
#include <iterator>
#include <map>
#include <set>
#include <type_traits>
#include <utility>
#include <vector>

#include "status/page_assets.h"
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

std::vector<std::string> Texts(const doc::Value& list) {
  std::vector<std::string> texts;
  for (const doc::Value& item : list.items()) texts.push_back(item.Text());
  return texts;
}

std::int64_t IntAt(const doc::Value& map, std::string_view key) {
  return map.At(key).AsInt().value_or(0);
}

// The number of devices that the GPU is offered as.
std::int64_t PartsOf(const doc::Value& gpu) {
  std::int64_t parts = 0;
  for (const auto& [resource, line, count] : gpu.At("offered").entries()) {
    parts += count.AsInt().value_or(0);
  }
  return parts;
}

// The number of NVLinks between two GPUs, from "NV18".
int NvLinks(const doc::Value& word) {
  const std::string text = word.Text();
  return text.starts_with("NV") ? std::atoi(text.c_str() + 2) : 0;
}

class Page {
 public:
  explicit Page(const doc::Value& status) : status_(status), gpus_(AllGpus(status)) {}

  std::string Render(std::string_view nonce) {
    const std::string summary = status_.TextAt("summary");
    const std::string_view tone = NodeTone(status_);
    Add("<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{}</title>"
        "<meta name=\"viewport\" content=\"width=device-width\">",
        summary);
    // A dot in the tab shows whether all is well.
    Add("<link rel=\"icon\" href=\"data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' "
        "viewBox='0 0 8 8'%3E%3Ccircle cx='4' cy='4' r='4' fill='{}'/%3E%3C/svg%3E\">",
        tone == "bad"    ? "crimson"
        : tone == "good" ? "limegreen"
                         : "orange");
    Add("<noscript><meta http-equiv=\"refresh\" content=\"30\"></noscript><style nonce=\"{}\">",
        nonce);
    out_ += kStyle;
    // The links of the GPU under the pointer.
    for (const doc::Value& gpu : gpus_) {
      Add("main:has(#t{0}:is(:hover,:focus-visible)) .l{0}{{stroke-opacity:1}}\n", IdOf(gpu));
    }
    Add("</style></head><body><p id=\"lost\" role=\"alert\"></p><main>");
    // Always the same number of parts, so that the script finds each again.
    AddHead(summary, tone);
    Add("<div>");
    AddConditions(status_.At("conditions").items(), /*subjects=*/true);
    Add("</div><div>");
    AddMachine();
    Add("</div>");
    AddResources();
    Add("<div class=\"columns\">");
    AddChanges("");
    AddSettings();
    Add("</div>");
    Add("<footer><a href=\"status.json\">status.json</a><a href=\"metrics\">metrics</a>{}</footer>",
        status_.TextAt("version"));
    for (const doc::Value& gpu : gpus_) AddPanel(gpu);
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
  std::int64_t IdOf(const doc::Value& gpu) const {
    const auto key = [](const doc::Value& each) {
      return std::pair(IntAt(each, "index"), each.TextAt("uuid"));
    };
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
    for (const doc::Value& gpu : gpus_) ++models[ShortModel(gpu)];
    for (const auto& [model, count] : models) {
      if (!model.empty()) Add("<span>{} × {}</span>", count, model);
    }
    if (const std::string driver = status_.At("driver").TextAt("version"); !driver.empty()) {
      Add("<span>driver {}</span>", driver);
    }
    Add("</p>");
  }

  // Conditions of the same devices share a box, and so do devices with the same conditions.
  void AddConditions(std::vector<doc::Value> conditions, bool subjects) {
    std::ranges::stable_sort(conditions, {}, [](const doc::Value& each) {
      return std::pair(each.TextAt("blocks") != "true", each.At("index").AsInt().value_or(-1));
    });
    struct Box {
      std::vector<const doc::Value*> conditions;
      std::vector<std::string> subjects;
    };
    std::vector<std::pair<std::string, std::vector<const doc::Value*>>> by_subject;
    for (const doc::Value& condition : conditions) {
      const std::string index = GpuName(status_, condition);
      const std::string resource = condition.TextAt("resource");
      const std::string subject = !index.empty()      ? index
                                  : !resource.empty() ? resource
                                                      : condition.TextAt("gpu");
      auto at = std::ranges::find(by_subject, subject, [](const auto& each) { return each.first; });
      if (at == by_subject.end()) at = by_subject.insert(at, {subject, {}});
      const auto same = [&](const doc::Value* other) {
        return other->TextAt("message") == condition.TextAt("message");
      };
      if (std::ranges::none_of(at->second, same)) at->second.push_back(&condition);
    }
    std::vector<Box> boxes;
    for (auto& [subject, its] : by_subject) {
      const auto alike = std::ranges::find_if(boxes, [&](const Box& box) {
        return std::ranges::equal(box.conditions, its, [](const auto* a, const auto* b) {
          return a->TextAt("message") == b->TextAt("message") &&
                 a->TextAt("nextStep") == b->TextAt("nextStep");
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
      const bool blocks = std::ranges::any_of(
          box.conditions, [](const auto* each) { return each->TextAt("blocks") == "true"; });
      const bool fenced = box.conditions.front()->TextAt("reason") == "Fenced";
      Add("<li class=\"{}\">", fenced ? "off" : blocks ? "bad" : "warn");
      std::string next;
      for (const doc::Value* condition : box.conditions) {
        Add("<p>");
        if (subjects && condition == box.conditions.front()) AddSubject(box.subjects);
        AddProse(condition->TextAt("message"));
        Add(" ");
        AddTime(condition->TextAt("since"));
        Add("</p>");
        if (next.empty()) next = condition->TextAt("nextStep");
      }
      if (!next.empty() && !next.starts_with("none")) {
        Add("<p><strong>What to do:</strong> ");
        AddProse(next);
        Add("</p>");
      }
      Add("</li>");
    }
    Add("</ul>");
  }

  void AddSubject(const std::vector<std::string>& subjects) {
    const std::string& first = subjects.front();
    const bool gpu = !first.empty() && first.find_first_of("0123456789") == 0;
    const std::string_view kind = !gpu ? "" : subjects.size() > 1 ? "GPUs " : "GPU ";
    if (!first.empty()) {
      Add("<strong class=\"state\">{}{}</strong> ", kind,
          fmt::format("{}", fmt::join(subjects, ", ")));
    }
  }

  // Where the middle of a GPU is in the picture.
  struct Place {
    bool right = false;
    double y = 0;  // rem
  };

  // GPUs left and right, grouped by NUMA node, and between them their NVLinks.
  void AddMachine() {
    if (gpus_.empty()) return;
    std::vector<std::pair<std::string, std::vector<const doc::Value*>>> nodes;
    for (const doc::Value& gpu : gpus_) {
      const std::string node = gpu.TextAt("numaNode");
      auto at = std::ranges::find(nodes, node, [](const auto& each) { return each.first; });
      if (at == nodes.end()) at = nodes.insert(at, {node, {}});
      at->second.push_back(&gpu);
    }
    if (nodes.size() == 1 && gpus_.size() > 1) {
      auto& all = nodes.front().second;
      const auto half = all.begin() + static_cast<std::ptrdiff_t>((all.size() + 1) / 2);
      const std::vector<const doc::Value*> rest(half, all.end());
      all.erase(half, all.end());
      nodes.emplace_back(nodes.front().first, rest);
    }

    const doc::Value& links = status_.At("links");
    const bool linked = std::ranges::any_of(links.items(), [](const doc::Value& row) {
      return std::ranges::any_of(row.items(), [](const doc::Value& word) { return NvLinks(word); });
    });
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
      for (const doc::Value* gpu : gpus) {
        AddTile(*gpu);
        places[IdOf(*gpu)] = {.right = next.right, .y = next.y + kTileMiddle};
        next.y += kTileHeight;
      }
      placed += gpus.size();
      height = std::max(height, next.y);
    }
    Add("</div></div>");
    if (linked) AddLinks(links, places, height);
    Add("</section>");
  }

  void AddTile(const doc::Value& gpu) {
    const std::string state = gpu.TextAt("state");
    const std::int64_t parts = PartsOf(gpu);
    const std::int64_t in_use = IntAt(gpu, "inUse");
    const bool used = state == "available" && in_use > 0;
    Add("<button class=\"gpu {0}\" id=\"t{1}\" popovertarget=\"g{1}\"><b>{2}</b><span>",
        used ? "use" : ToneOf(state), IdOf(gpu), IntAt(gpu, "index"));
    Add("<span class=\"state\">{}</span>", !used ? state
                                           : parts > 1
                                               ? fmt::format("{} of {} in use", in_use, parts)
                                               : "in use");
    const std::vector<std::string> pods = Texts(gpu.At("pods"));
    if (!pods.empty()) {
      const std::size_t slash = pods.front().find('/');
      const std::string name =
          slash == std::string::npos ? "new pod" : pods.front().substr(slash + 1);
      Add("<span>{}{}</span>", name, pods.size() > 1 ? fmt::format(" +{}", pods.size() - 1) : "");
    }
    Add("<span class=\"soft\">{}</span></span>", ShortModel(gpu));
    AddParts(gpu, parts, in_use);
    Add("</button>");
  }

  // A bar with the MIG devices or shares of the GPU.
  void AddParts(const doc::Value& gpu, std::int64_t parts, std::int64_t in_use) {
    constexpr std::int64_t kMaxShares = 16;  // that can be told apart
    const std::vector<doc::Value>& migs = gpu.At("migDevices").items();
    if (migs.empty() && (parts < 2 || parts > kMaxShares)) return;
    Add("<span class=\"parts\" aria-hidden=\"true\">");
    for (const doc::Value& mig : migs) {
      const std::string profile = mig.TextAt("profile");
      Add("<i class=\"s{} {}\">{}</i>", IntAt(mig, "slices"),
          mig.Find("reason") != nullptr    ? "bad"
          : mig.At("pods").items().empty() ? ""
                                           : "use",
          profile.substr(0, profile.find('.')));
    }
    for (std::int64_t i = 0; migs.empty() && i < parts; ++i) {
      Add("<i class=\"{}\"></i>", i < in_use ? "use" : "");
    }
    Add("</span>");
  }

  void AddLinks(const doc::Value& links, const std::map<std::int64_t, Place>& places,
                double height) {
    std::string svg = fmt::format(
        "<svg viewBox=\"0 0 100 {}\" preserveAspectRatio=\"none\" aria-hidden=\"true\">", height);
    std::set<int> counts;
    const std::vector<doc::Value>& gpus = status_.At("gpus").items();
    for (std::size_t a = 0; a < links.items().size(); ++a) {
      for (std::size_t b = a + 1; b < links.items().size(); ++b) {
        const int count = NvLinks(links.items()[a].items()[b]);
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

  void AddResources() {
    Add("<section aria-labelledby=\"resources\"><h2 id=\"resources\">Resources</h2>");
    if (status_.At("resources").items().empty()) {
      Add("<p>No resource is offered to the kubelet.</p></section>");
      return;
    }
    Add("<table><thead><tr><th scope=\"col\">Name</th><th scope=\"col\" class=\"n\">In use</th>"
        "<th scope=\"col\" class=\"n\">Healthy</th><th scope=\"col\" class=\"n\">Total</th>"
        "<th scope=\"col\" class=\"wide\">Kubelet</th></tr></thead><tbody>");
    for (const doc::Value& resource : status_.At("resources").items()) {
      const doc::Value& registration = resource.At("registration");
      const std::string registered = registration.TextAt("registered");
      Add("<tr><th scope=\"row\">{}</th><td class=\"n\">{}</td><td class=\"n\">{}</td>"
          "<td class=\"n\">{}</td><td class=\"{}\">",
          resource.TextAt("name"), IntAt(resource, "inUse"), IntAt(resource, "healthy"),
          IntAt(resource, "capacity"), registered == "false" ? "" : "wide");
      if (registered == "true") {
        Add("registered ");
        AddTime(registration.TextAt("since"));
      } else if (registered == "false") {
        const std::string error = registration.TextAt("lastError");
        Add("<strong class=\"state bad\">not registered</strong> {}",
            error.empty() ? "the kubelet does not answer" : error);
      }
      Add("</td></tr>");
    }
    Add("</tbody></table></section>");
  }

  void AddSettings() {
    Add("<section aria-labelledby=\"settings\"><h2 id=\"settings\">Configuration</h2>");
    const std::vector<doc::Value>& changed = status_.At("changedSettings").items();
    if (changed.empty()) {
      Add("<p>All settings have their defaults.</p></section>");
      return;
    }
    Add("<table><tbody>");
    for (const doc::Value& setting : changed) {
      Add("<tr><th scope=\"row\">{}</th><td>{}<br><small>{}</small></td></tr>",
          setting.TextAt("name"), setting.TextAt("value"), setting.TextAt("origin"));
    }
    Add("</tbody></table></section>");
  }

  // The changes of one GPU, or all changes if `uuid` is empty.
  void AddChanges(const std::string& uuid) {
    std::vector<const doc::Value*> changes;
    for (const doc::Value& change : status_.At("recentChanges").items()) {
      if (uuid.empty() || change.TextAt("gpu") == uuid) changes.push_back(&change);
    }
    if (changes.empty()) return;
    if (uuid.empty()) {
      Add("<section aria-labelledby=\"changes\"><h2 id=\"changes\">Recent changes</h2>");
    } else {
      Add("<h3>History</h3>");
    }
    Add("<ol class=\"changes\">");
    for (const doc::Value* change : changes) {
      Add("<li>");
      AddTime(change->TextAt("time"));
      Add("<span>");
      const std::string gpu = change->TextAt("index");
      if (uuid.empty() && !gpu.empty()) Add("<strong>GPU {}</strong> ", gpu);
      AddProse(change->TextAt("text"));
      Add("</span></li>");
    }
    Add("</ol>");
    if (uuid.empty()) Add("</section>");
  }

  void AddFact(std::string_view name, const std::string& value) {
    if (!value.empty()) Add("<dt>{}</dt><dd>{}</dd>", name, value);
  }

  // What a click on a GPU shows.
  void AddPanel(const doc::Value& gpu) {
    const std::string uuid = gpu.TextAt("uuid");
    const std::string index = gpu.TextAt("index");
    const std::string state = gpu.TextAt("state");
    Add("<div class=\"panel\" id=\"g{0}\" popover role=\"dialog\" aria-labelledby=\"h{0}\">"
        "<button class=\"close\" popovertarget=\"g{0}\" popovertargetaction=\"hide\" "
        "aria-label=\"Close\" autofocus>×</button>"
        "<h2 id=\"h{0}\">GPU {3} <span class=\"state {1}\">{2}</span></h2>",
        IdOf(gpu), ToneOf(state), state, index);
    std::vector<doc::Value> conditions;
    for (const doc::Value& condition : status_.At("conditions").items()) {
      if (!uuid.empty() && condition.TextAt("gpu") == uuid) conditions.push_back(condition);
    }
    AddConditions(conditions, /*subjects=*/false);
    Add("<dl>");
    const std::vector<std::string> pods = Texts(gpu.At("pods"));
    AddFact("Used by", pods.empty() ? "no pod" : fmt::format("{}", fmt::join(pods, ", ")));
    for (const doc::Value& mig : gpu.At("migDevices").items()) {
      const std::vector<std::string> users = Texts(mig.At("pods"));
      AddFact("MIG " + mig.TextAt("profile"), mig.Find("reason") != nullptr ? mig.TextAt("reason")
                                              : users.empty()
                                                  ? "free"
                                                  : fmt::format("{}", fmt::join(users, ", ")));
    }
    for (const auto& [resource, line, count] : gpu.At("offered").entries()) {
      AddFact("Offered as", fmt::format("{} × {}", count.Text(), resource));
    }
    AddFact("Excluded", gpu.TextAt("excluded"));
    AddFact("Why", gpu.TextAt("state") == "unreadable" ? gpu.TextAt("reason") : "");
    for (const doc::Value& device : status_.At("notOffered").items()) {
      const std::string which = device.TextAt("index");
      if (which == index || which.starts_with(index + ":")) {
        AddFact(which == index ? "Not offered" : "Not offered: " + which, device.TextAt("reason"));
      }
    }
    AddFact("Model", gpu.TextAt("name"));
    if (const std::int64_t memory = IntAt(gpu, "memoryMiB")) {
      AddFact("Memory", fmt::format("{} GiB", memory >> 10));
    }
    AddFact("NVLink", LinksOf(uuid));
    AddFact("NUMA node", gpu.TextAt("numaNode"));
    AddFact("PCI address", gpu.TextAt("pciBusId"));
    AddFact("UUID", gpu.TextAt("uuid"));
    Add("</dl>");
    if (!uuid.empty()) AddChanges(uuid);
    Add("</div>");
  }

  // "18 links to GPUs 0, 1, 2".
  std::string LinksOf(const std::string& uuid) const {
    const std::vector<doc::Value>& gpus = status_.At("gpus").items();
    const std::vector<doc::Value>& links = status_.At("links").items();
    std::map<int, std::vector<std::string>, std::greater<>> by_count;
    for (std::size_t a = 0; a < links.size(); ++a) {
      if (gpus[a].TextAt("uuid") != uuid) continue;
      for (std::size_t b = 0; b < links.size(); ++b) {
        const int count = NvLinks(links[a].items()[b]);
        if (count > 0) by_count[count].push_back(gpus[b].TextAt("index"));
      }
    }
    std::vector<std::string> parts;
    for (const auto& [count, to] : by_count) {
      parts.push_back(fmt::format("{} link{} to GPU{} {}", count, count == 1 ? "" : "s",
                                  to.size() == 1 ? "" : "s", fmt::join(to, ", ")));
    }
    return fmt::format("{}", fmt::join(parts, "; "));
  }

  static constexpr double kTileMiddle = 2.3;
  static constexpr int kFewLinks = 4;  // more come from NVSwitches, the same for all pairs

  const doc::Value& status_;
  std::vector<doc::Value> gpus_;  // with those that cannot be read
  std::string out_;
};

}  // namespace

std::string RenderPage(const doc::Value& status, std::string_view nonce) {
  return Page(status).Render(nonce);
}

}  // namespace ndp::status
