#include "status/page_machine.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstdlib>
#include <map>
#include <set>
#include <utility>

#include "base/text.h"
#include "report/use.h"
#include "status/gpu_words.h"

namespace ndp::status {
namespace {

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

// Where the middle of a GPU is in the picture.
struct Place {
  bool right = false;
  double y = 0;  // rem
};

void AddMeter(std::string_view name, std::uint64_t value, std::uint64_t most, std::string_view text,
              Html& html) {
  html.Add(
      "<span class=\"soft\">{0}</span><meter aria-label=\"{0}\" max=\"{1}\" value=\"{2}\">"
      "</meter><span>{3}</span>",
      name, most, value, text);
}

void AddMeters(const NodeReport& node, const GpuReport& gpu, Html& html) {
  if (!gpu.use) return;
  const report::UseTexts texts = report::TextsOf(node, gpu);
  html.Add("<span class=\"meters\">");
  if (const auto load = gpu.use->load_percent) AddMeter("Load", *load, 100, texts.load, html);
  if (const auto sm = gpu.use->activity.sm_percent) {
    AddMeter("SM activity", static_cast<std::uint64_t>(std::clamp(*sm, 0.0, 100.0)), 100,
             texts.sm_activity, html);
  }
  if (const auto used = gpu.use->memory_used_mib; used && gpu.memory_mib) {
    AddMeter("Memory", *used, *gpu.memory_mib, texts.memory, html);
  }
  std::vector<std::string> more = {texts.idle.empty() ? "" : "idle for " + texts.idle, texts.power,
                                   texts.temperature};
  std::erase(more, "");
  html.Add("<span class=\"more soft\">{}</span></span>", Join(more, " · "));
}

// A bar with a part for each claim. It is a drawing, because the page allows no inline styles.
void AddClaimBar(const GpuReport& gpu, Html& html) {
  html.Add(
      "<svg class=\"claims\" viewBox=\"0 0 {} 1\" preserveAspectRatio=\"none\" "
      "aria-hidden=\"true\">",
      gpu.memory_mib.value_or(1));
  std::uint64_t left = 0;
  for (const report::ClaimMemoryReport& claim : gpu.claim_memory) {
    html.Add("<rect x=\"{}\" y=\"-1\" width=\"{}\" height=\"3\"><title>{}: {}</title></rect>", left,
             claim.memory_mib, claim.claim, AmountText(claim.memory_mib));
    left += claim.memory_mib;
  }
  html.Add("</svg>");
}

// A bar with the MIG devices or shares of the GPU.
void AddParts(const GpuReport& gpu, Html& html) {
  constexpr std::int64_t kMaxShares = 16;  // that can be told apart
  if (IsSharedByMemory(gpu)) return AddClaimBar(gpu, html);
  const std::int64_t parts = PartsOf(gpu);
  const std::vector<report::MigReport>& migs = gpu.mig_devices;
  if (migs.empty() && (parts < 2 || parts > kMaxShares)) return;
  html.Add("<span class=\"parts\" aria-hidden=\"true\">");
  for (const report::MigReport& mig : migs) {
    const std::string& profile = mig.profile;
    html.Add("<i class=\"s{} {}\">{}</i>", mig.slices.value_or(0),
             !mig.reason.empty() ? "bad"
             : mig.pods.empty()  ? ""
                                 : "use",
             profile.substr(0, profile.find('.')));
  }
  for (std::int64_t i = 0; migs.empty() && i < parts; ++i) {
    html.Add("<i class=\"{}\"></i>", i < gpu.in_use ? "use" : "");
  }
  html.Add("</span>");
}

// The headline counts both free GPUs and those in use as healthy.
std::string UseWords(const GpuReport& gpu) {
  if (gpu.occupancy == report::Occupancy::kUnknown) return "healthy";
  if (gpu.occupancy == report::Occupancy::kFree) return "free";
  if (IsSharedByMemory(gpu) && gpu.claim_memory.size() > 1) {
    return fmt::format("{} claims", gpu.claim_memory.size());
  }
  const std::int64_t parts = PartsOf(gpu);
  return parts > 1 ? fmt::format("{} of {} in use", gpu.in_use, parts) : "in use";
}

// What a GPU does to the look of its links. Of the two ends, the later one in this list counts.
enum class LinkLook { kUsual, kUnused, kWeak, kDown };
constexpr std::pair<std::string_view, std::string_view> kLinkLooks[] = {
    {"", ""},
    {" unused", " Grey lines end at a GPU in MIG mode, whose devices cannot use NVLink."},
    {" weak", " Dotted lines end at a degraded GPU."},
    {" down", " Dashed lines end at a broken GPU."}};

LinkLook LinkLookOf(const GpuReport& gpu) {
  if (ToneOf(gpu) == Tone::kBad) return LinkLook::kDown;
  if (gpu.degraded) return LinkLook::kWeak;
  return gpu.mig == report::MigMode::kEnabled ? LinkLook::kUnused : LinkLook::kUsual;
}

class MachinePicture {
 public:
  MachinePicture(const NodeReport& node, const std::vector<GpuReport>& gpus, Html& html)
      : node_(node), gpus_(gpus), html_(html), one_model_(ModelsOf(node).size() == 1) {}

  // GPUs left and right, grouped by NUMA node, and between them their NVLinks.
  void AddAll() {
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
        node_.links, [](const auto& row) { return std::ranges::any_of(row, NvLinks); });
    Html sides[2];
    std::map<std::int64_t, Place> places;
    std::size_t placed = 0;
    Place next;
    double height = 0;
    for (const auto& [node, gpus] : nodes) {
      if (!next.right && placed > 0 && placed * 2 + gpus.size() > gpus_.size()) {
        next = {.right = true, .y = 0};
      }
      Html& side = sides[next.right ? 1 : 0];
      if (!node.empty()) {
        side.Add("<h2>NUMA node {}</h2>", node);
        next.y += kHeadingHeight;
      }
      for (const GpuReport* gpu : gpus) {
        AddTile(*gpu, side);
        places[IdOf(*gpu)] = {.right = next.right, .y = next.y + kTileMiddle};
        next.y += kTileHeight;
      }
      placed += gpus.size();
      height = std::max(height, next.y);
    }
    html_.Add("<section aria-label=\"GPUs\"><div class=\"machine{}\"><div>",
              linked ? "" : " plain");
    html_.AddMarkup(sides[0].text());
    html_.Add("</div>");
    const std::string caption = linked ? AddLinks(places, height) : "";
    html_.Add("<div>");
    html_.AddMarkup(sides[1].text());
    html_.Add("</div></div>");
    if (linked) html_.Add("<p class=\"caption soft\">{}</p>", caption);
    html_.Add("</section>");
  }

 private:
  // For the IDs of elements. Two GPUs can have the same index.
  std::int64_t IdOf(const GpuReport& gpu) const {
    const auto key = [](const GpuReport& each) { return std::pair(each.index, each.uuid); };
    return std::ranges::find(gpus_, key(gpu), key) - gpus_.begin();
  }

  void AddTile(const GpuReport& gpu, Html& html) const {
    const bool available = ToneOf(gpu) == Tone::kGood;
    const bool used = available && gpu.occupancy == report::Occupancy::kHeld;
    html.Add(
        "<button class=\"gpu {0}\" id=\"t{1}\" popovertarget=\"g{1}\"><b>{2}</b>"
        "<span class=\"words\"><span class=\"state\">{3}</span>",
        used ? "use" : Html::ClassOf(ToneOf(gpu)), IdOf(gpu), gpu.index,
        available ? UseWords(gpu) : StateWords(gpu));
    const std::vector<std::string>& pods = gpu.pods;
    if (!pods.empty()) {
      const std::size_t slash = pods.front().find('/');
      html.Add("<span title=\"{}\">{}{}</span>", Join(pods, ", "),
               slash == std::string::npos ? "a pod" : pods.front().substr(slash + 1),
               pods.size() > 1 ? fmt::format(" +{}", pods.size() - 1) : "");
    }
    if (!one_model_) html.Add("<span class=\"soft\">{}</span>", ShortModel(gpu));
    html.Add("</span>");
    AddMeters(node_, gpu, html);
    html.Add("<span class=\"foot\">");
    AddParts(gpu, html);
    if (const std::string sharing = SharingText(node_, gpu); !sharing.empty()) {
      html.Add("<span class=\"soft\" title=\"{0}\">{0}</span>", sharing);
    }
    html.Add("</span></button>");
  }

  // Returns the caption.
  std::string AddLinks(const std::map<std::int64_t, Place>& places, double height) {
    html_.Add(
        "<div class=\"links\"><svg viewBox=\"0 0 100 {}\" preserveAspectRatio=\"none\" "
        "aria-hidden=\"true\">",
        height);
    std::set<LinkLook> looks;
    std::set<int> counts;
    const std::vector<GpuReport>& gpus = node_.gpus;
    for (std::size_t a = 0; a < node_.links.size(); ++a) {
      for (std::size_t b = a + 1; b < node_.links.size(); ++b) {
        const int count = NvLinks(node_.links[a][b]);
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
        const LinkLook look = std::max(LinkLookOf(gpus[a]), LinkLookOf(gpus[b]));
        looks.insert(look);
        html_.Add(
            "<path class=\"l{} l{}{}{}\" d=\"M{} {:.2f}C{:.1f} {:.2f} {:.1f} {:.2f} {} {:.2f}\"/>",
            from, to, count > 1 && count <= kFewLinks ? " thick" : "",
            kLinkLooks[std::to_underlying(look)].first, x(one), one.y, bend, one.y, bend, other.y,
            x(other), other.y);
      }
    }
    html_.Add("</svg></div>");
    std::string caption = "The lines are NVLinks.";
    if (counts.size() == 1 && *looks.rbegin() < LinkLook::kWeak) {
      caption =
          fmt::format("NVLink connects all GPUs, with {} links between any two.", *counts.begin());
    } else if (std::ranges::any_of(counts,
                                   [](int each) { return each > 1 && each <= kFewLinks; })) {
      caption += " A thick line stands for several.";
    }
    for (const LinkLook look : looks) caption += kLinkLooks[std::to_underlying(look)].second;
    return caption;
  }

  // In rem, as in page.css.
  static constexpr double kTileHeight = 6.2;
  static constexpr double kHeadingHeight = 2.25;
  static constexpr double kTileMiddle = 2.8;
  static constexpr int kFewLinks = 4;  // more come from NVSwitches, the same for all pairs

  const NodeReport& node_;
  const std::vector<GpuReport>& gpus_;
  Html& html_;
  const bool one_model_;
};

}  // namespace

void AddMachine(const NodeReport& node, const std::vector<GpuReport>& gpus, Html& html) {
  MachinePicture(node, gpus, html).AddAll();
}

std::string NvLinksText(const NodeReport& node, const std::string& uuid) {
  const std::vector<GpuReport>& gpus = node.gpus;
  const std::vector<std::vector<std::string>>& links = node.links;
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

}  // namespace ndp::status
