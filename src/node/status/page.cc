#include "status/page.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <vector>

#include "base/text.h"
#include "page_assets.h"
#include "report/advice_text.h"
#include "status/html.h"
#include "status/page_machine.h"
#include "status/problems.h"
#include "status/remote_advice.h"
#include "status/summary.h"

namespace ndp::status {
namespace {

class Page : private Html {
 public:
  explicit Page(const NodeReport& status) : status_(status), gpus_(AllGpus(status)) {}

  std::string Render(std::string_view nonce) {
    const std::string& name = status_.node_name;
    const Tone tone = NodeTone(status_);
    Add("<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{}{}{}</title>"
        "<meta name=\"viewport\" content=\"width=device-width\">",
        name, name.empty() ? "" : ": ", status_.summary);
    // A dot in the tab shows whether all is well.
    Add("<link rel=\"icon\" href=\"data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' "
        "viewBox='0 0 8 8'%3E%3Ccircle cx='4' cy='4' r='4' fill='{}'/%3E%3C/svg%3E\">",
        tone == Tone::kBad    ? "crimson"
        : tone == Tone::kGood ? "limegreen"
                              : "orange");
    Add("<noscript><meta http-equiv=\"refresh\" content=\"30\"></noscript><style nonce=\"{}\">",
        nonce);
    AddMarkup(kStyle);
    // The links of the GPU under the pointer.
    for (std::size_t id = 0; id < gpus_.size(); ++id) {
      Add("main:has(#t{0}:is(:hover,:focus-visible)) .l{0}{{stroke-opacity:1}}\n", id);
    }
    Add("</style></head><body><p id=\"lost\" role=\"alert\"></p><main>");
    // Always the same number of parts, so that the script finds each again.
    AddHead();
    Add("<div>");
    AddProblems(ProblemsOf(status_));
    Add("</div><div>");
    AddMachine(status_, gpus_, *this);
    Add("</div><div>");
    AddClaims();
    Add("</div>");
    AddResources();
    Add("<div class=\"columns\">");
    AddChanges("");
    AddSettings();
    Add("</div>");
    Add("<footer><a href=\"status.json\">status.json</a><a href=\"metrics\">metrics</a>{}</footer>",
        status_.version);
    for (std::size_t id = 0; id < gpus_.size(); ++id) AddPanel(id);
    Add("</main><script nonce=\"{}\">", nonce);
    AddMarkup(kScript);
    Add("</script></body></html>\n");
    return text();
  }

 private:
  void AddCommand(std::string_view command) {
    Add("<span class=\"command\"><code>{0}</code>"
        "<button class=\"copy\" aria-label=\"Copy {0}\"></button></span>",
        ForRemoteReader(command, status_));
  }

  // With code in another font. `copy`: commands that can be run as they are get a button.
  void AddProse(std::string_view text, bool copy = false) {
    bool after_button = false;
    for (auto [part, code] : report::SplitCode(text)) {
      // A button ends its clause, and punctuation after it would stand alone.
      if (std::exchange(after_button, false) && part.find_first_of(";,.") == 0) {
        part.remove_prefix(1);
        if (!part.empty()) Add("<br>");
      }
      const bool is_command =
          part.starts_with("ndp ") || part.starts_with("nvidia-") || part.starts_with("kubectl ");
      if (!code) {
        Add("{}", part);
      } else if (copy && is_command && !part.contains('<')) {
        AddCommand(part);
        after_button = true;
      } else {
        Add("<code>{}</code>", copy ? ForRemoteReader(part, status_) : std::string(part));
      }
    }
  }

  void AddTime(const std::string& time) {
    if (!time.empty())
      Add("<time datetime=\"{0}\" title=\"{0}\">{1}</time>", time, Ago(status_, time));
  }

  // The node, how many GPUs are healthy, and the worst problem. The others follow in small type.
  void AddHead() {
    Add("<p class=\"facts\">");
    if (!status_.node_name.empty()) Add("<strong id=\"node\">{}</strong>", status_.node_name);
    if (status_.observer) Add("<span>observer</span>");
    for (const std::string& model : ModelsOf(status_)) Add("<span>{}</span>", model);
    if (const std::string& driver = status_.driver.version; !driver.empty()) {
      Add("<span>driver {}</span>", driver);
    }
    const std::vector<Finding> findings = Findings(status_);
    Add("</p><h1 aria-live=\"polite\" class=\"{}\">{}", ClassOf(NodeTone(status_)),
        CountSentence(status_));
    if (!findings.empty()) {
      Add(" <em>");
      AddProse(findings.front().brief);
      Add("</em>");
    }
    Add("</h1><p class=\"also\">");
    for (std::size_t i = 1; i < findings.size(); ++i) {
      Add("<span class=\"state {}\">", ClassOf(findings[i].tone));
      AddProse(findings[i].brief);
      Add("</span> ");
    }
    Add("</p>");
  }

  void AddProblems(const std::vector<Problem>& problems) {
    if (problems.empty()) return;
    Add("<ul class=\"todo\">");
    for (const Problem& problem : problems) {
      Add("<li class=\"{}\">", ClassOf(problem.tone));
      for (const Problem::Line& line : problem.lines) {
        Add("<p>");
        if (&line == &problem.lines.front() && !problem.subject.empty()) {
          Add("<strong class=\"state\">{}</strong> ", problem.subject);
        }
        AddProse(line.condition->message);
        Add(" ");
        AddTime(report::TimeOf(line.condition->since));
        if (const report::Time until = report::TimeOf(line.condition->until); !until.empty()) {
          Add("<span class=\"soft\">, until </span><time datetime=\"{}\">{}</time>", until,
              report::UtcText(until));
        }
        Add("</p>");
      }
      std::string_view heading = "What to do";
      for (const Problem::Line& line : problem.lines) {
        if (!line.step.empty()) AddStep(line, std::exchange(heading, "Also"));
      }
      Add("</li>");
    }
    Add("</ul>");
  }

  void AddStep(const Problem::Line& line, std::string_view heading) {
    const bool after_repair = heading == "Also" && line.condition->reason == Reason::kFenced;
    Add("<p><strong>{}:</strong> ", after_repair ? "Afterwards" : heading);
    AddProse(line.step, /*copy=*/true);
    Add("</p>");
    if (!line.commands.empty()) Add("<p class=\"commands\">");
    for (const auto& [gpu, command] : line.commands) {
      Add("<span>");
      if (!command.ends_with(" " + gpu)) Add("GPU {}: ", gpu);
      AddCommand(command);
      Add("</span>");
    }
    if (!line.commands.empty()) Add("</p>");
    if (!line.pods.empty()) Add("<p><strong>Pods:</strong> {}</p>", Join(line.pods, ", "));
  }

  void AddClaims() {
    const auto has_shares = [](const GpuReport& gpu) {
      return IsSharedByMemory(gpu) && !gpu.claim_memory.empty();
    };
    if (std::ranges::none_of(gpus_, has_shares)) return;
    Add("<section aria-labelledby=\"claims\"><h2 id=\"claims\">Memory by claim</h2><table><thead>"
        "<tr><th scope=\"col\">Claim</th><th scope=\"col\" class=\"n\">GPU</th>"
        "<th scope=\"col\" class=\"n\">Memory</th><th scope=\"col\" class=\"wide\">Pods</th></tr>"
        "</thead><tbody>");
    for (const GpuReport& gpu : gpus_) {
      if (!has_shares(gpu)) continue;
      for (const report::ClaimMemoryReport& claim : gpu.claim_memory) {
        Add("<tr><th scope=\"row\">{}</th><td class=\"n\">{}</td><td class=\"n\">{}</td>"
            "<td class=\"wide\">{}</td></tr>",
            claim.claim, gpu.index, AmountText(claim.memory_mib), Join(claim.pods, ", "));
      }
    }
    Add("</tbody></table></section>");
  }

  void AddResources() {
    Add("<section aria-labelledby=\"resources\"><h2 id=\"resources\">Resources</h2>");
    if (status_.observer) {
      Add("<p>ndp only observes this node. Another plugin allocates its GPUs, and may still "
          "advertise the ones that have faults.</p></section>");
      return;
    }
    if (status_.uses_dra) Add("<p>Advertised through Dynamic Resource Allocation.</p>");
    if (status_.resources.empty()) {
      Add("<p>No resource is advertised to the kubelet.</p></section>");
      return;
    }
    Add("<table><thead><tr><th scope=\"col\">Name</th><th scope=\"col\" class=\"n\">In use</th>"
        "<th scope=\"col\" class=\"n\">Healthy</th><th scope=\"col\" class=\"n\">Total</th>"
        "<th scope=\"col\" class=\"wide\">{}</th></tr></thead><tbody>",
        status_.uses_dra ? "DRA driver" : "Kubelet");
    for (const report::ResourceReport& resource : status_.resources) {
      const report::RegistrationReport& registration = resource.registration;
      const std::optional<bool> registered = registration.registered;
      Add("<tr><th scope=\"row\">{}</th><td class=\"n\">{}</td><td class=\"n\">{}</td>"
          "<td class=\"n\">{}</td><td class=\"{}\">",
          resource.name, resource.in_use, resource.healthy, resource.capacity,
          registered == false ? "" : "wide");
      if (registered == true) {
        Add("{} ", status_.uses_dra ? "accepted by the kubelet" : "registered");
        AddTime(registration.since);
      } else if (registered == false) {
        const std::string& error = registration.last_error;
        Add("<strong class=\"state bad\">not {}</strong> {}",
            status_.uses_dra ? "accepted" : "registered",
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
    const std::vector<MergedChange> changes = ChangesOf(status_, uuid);
    if (changes.empty()) return;
    if (uuid.empty()) {
      Add("<section aria-labelledby=\"changes\"><h2 id=\"changes\">Recent changes</h2>");
    } else {
      Add("<h3>History</h3>");
    }
    Add("<ol class=\"changes\">");
    for (const auto& [change, gpus] : changes) {
      Add("<li>");
      AddTime(change->time);
      Add("<span>");
      if (uuid.empty() && !gpus.empty()) Add("<strong>{}</strong> ", GpusText(gpus));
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
  void AddPanel(std::size_t id) {
    const GpuReport& gpu = gpus_[id];
    const std::string& uuid = gpu.uuid;
    const std::string index = fmt::to_string(gpu.index);
    const std::string state = StateWords(gpu);
    Add("<div class=\"panel\" id=\"g{0}\" popover role=\"dialog\" aria-labelledby=\"h{0}\">"
        "<button class=\"close\" popovertarget=\"g{0}\" popovertargetaction=\"hide\" "
        "aria-label=\"Close\" autofocus>×</button>"
        "<h2 id=\"h{0}\">GPU {3} <span class=\"state {1}\">{2}</span></h2>",
        id, ClassOf(ToneOf(gpu)), state, index);
    AddProblems(ProblemsOf(status_, &gpu));
    Add("<dl>");
    AddFact("Used by", PodsText(gpu, gpu.pods, "no pod"));
    if (!gpu.claims.empty()) AddFact("Claims", Join(gpu.claims, ", "));
    for (const report::ClaimMemoryReport& claim : gpu.claim_memory) {
      if (IsSharedByMemory(gpu))
        AddFact("Claimed", AmountText(claim.memory_mib) + " by " + claim.claim);
    }
    for (const report::MigReport& mig : gpu.mig_devices) {
      AddFact("MIG " + mig.profile,
              mig.reason.empty() ? PodsText(gpu, mig.pods, "free") : mig.reason);
    }
    for (const auto& [resource, count] : gpu.offered) {
      AddFact("Advertised as", fmt::format("{} × {}", count, resource));
    }
    AddFact("Shared", SharingText(status_, gpu));
    AddFact("Excluded", gpu.excluded);
    AddFact("Why", gpu.state == GpuState::kUnreadable ? gpu.reason : "");
    for (const auto& device : status_.not_offered) {
      const std::string& which = device.index;
      if (which == index || which.starts_with(index + ":")) {
        AddFact(which == index ? "Not advertised" : "Not advertised: " + which, device.reason);
      }
    }
    AddFact("Model", gpu.name);
    if (gpu.memory_mib) AddFact("Memory", fmt::format("{} GiB", *gpu.memory_mib >> 10));
    AddFact("NVLink", NvLinksText(status_, uuid));
    AddFact("NUMA node", NumberText(gpu.numa_node));
    AddFact("PCI address", gpu.pci_bus_id);
    AddFact("UUID", gpu.uuid);
    Add("</dl>");
    if (!uuid.empty()) AddChanges(uuid);
    Add("</div>");
  }

  const NodeReport& status_;
  std::vector<GpuReport> gpus_;  // with those that cannot be read
};

}  // namespace

std::string RenderPage(const NodeReport& status, std::string_view nonce) {
  return Page(status).Render(nonce);
}

}  // namespace ndp::status
