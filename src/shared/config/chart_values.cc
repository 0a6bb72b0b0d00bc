#include "config/chart_values.h"

#include <fmt/format.h>

#include <algorithm>
#include <cctype>
#include <set>
#include <utility>

#include "base/text.h"
#include "config/chart_keys.h"
#include "config/file.h"
#include "config/option.h"
#include "doc/json.h"
#include "doc/yaml.h"

namespace ndp::config {
namespace {

// Each file is copied with as many empty lines as come before it.
constexpr std::size_t kMaxFilesBytes = 64 << 20;

struct ChartVariable {
  const char* name;
  const char* path;
  bool only_if_true = false;
};
constexpr ChartVariable kChartVariables[] = {
    {"PAUSE_MONITORS", "agent.pauseMonitors", true},
    {"HIDE_POD_NAMES", "devicePlugin.hidePodNames", true},
    {"DCGM_METRICS", "devicePlugin.dcgmMetrics", true},
    {"POD_METRICS", "devicePlugin.podMetrics", true},
    {"MIG_FROM_LABEL", "mig.fromLabel", true},
    {"NDP_API", "api"},
    {"NDP_DRA_ADMIN_ACCESS", "dra.adminAccess"},
    {"NDP_DRA_EVICT", "dra.evict"},
    {"NDP_DRA_EVICT_MIN_AGE", "dra.evictMinAge"},
    {"NDP_DRA_MEMORY_SHARES", "dra.memoryShares"},
    {"DEVICE_LIST_STRATEGY", "deviceListStrategy"},
    {"MIG_STRATEGY", "migStrategy"},
    {"MIG_LAYOUT", "mig.layout"},
    {"FAIL_ON_INIT_ERROR", "failOnInitError"},
    {"PASS_DEVICE_SPECS", "compatWithCPUManager"},
    {"DEVICE_ID_STRATEGY", "deviceIDStrategy"},
    {"DEVICE_DISCOVERY_STRATEGY", "deviceDiscoveryStrategy"},
    {"NVIDIA_DRIVER_ROOT", "nvidiaDriverRoot"},
    {"NVIDIA_DEV_ROOT", "nvidiaDevRoot"},
    {"GDRCOPY_ENABLED", "gdrcopyEnabled"},
    {"GDS_ENABLED", "gdsEnabled"},
    {"MOFED_ENABLED", "mofedEnabled"},
    {"NVIDIA_CDI_HOOK_PATH", "cdi.nvidiaHookPath"},
    {"CDI_FEATURE_FLAGS", "cdi.featureFlags"},
};

bool IsConfigMapKey(std::string_view name) {
  return !name.empty() && std::ranges::all_of(name, [](unsigned char c) {
    return std::isalnum(c) != 0 || c == '-' || c == '_' || c == '.';
  });
}

class ValuesReader {
 public:
  ValuesReader(std::string_view text, const doc::Value& root)
      : lines_(Split(text, text.contains('\n') ? '\n' : '\r')), root_(root, errors_) {}

  Result<ChartValues> Run(ChartKeys keys) {
    out_.warnings = std::move(keys.warnings);
    out_.has_plugin = Text("devicePlugin.enabled") == "true";
    ReadFiles();
    CheckFallbackStrategies();
    ChooseDefaultFile();
    SetImpliedVariables();
    for (const auto& [name, path, only_if_true] : kChartVariables) {
      const std::string text = Text(path);
      if (only_if_true ? text == "true" : !text.empty()) Set(name, text, At(path));
    }
    ReadEnv();
    if (errors_.error) return *errors_.error;
    std::erase_if(keys.given, [this](const std::string& path) { return read_.contains(path); });
    out_.unchecked.push_back(fmt::format(
        "{}the chart's own rules; run `helm template` for those",
        keys.given.empty() ? "" : "the content of " + Join(keys.given, ", ") + ", and "));
    return std::move(out_);
  }

 private:
  Node At(std::string_view path) {
    read_.emplace(path);
    Node node = root_;
    for (const std::string_view key : Split(path, '.')) {
      // An empty section may be written as "" or [].
      if (!node.value().is_map()) return {nothing_, errors_, std::string(path)};
      node = node.At(key);
    }
    return node;
  }

  std::string Text(std::string_view path) {
    const Node node = At(path);
    return ChartText(path, IsUnset(node.value()) ? UnsetChartValue(path) : node.value());
  }

  void Set(const std::string& name, const std::string& value, const Node& from) {
    out_.variables[name] = value;
    out_.places[name] = from.where().Text();
  }

  ChartValues::File FileAt(const Node& node) const {
    const std::string text = node.value().Text();
    const auto line = static_cast<std::size_t>(node.value().line());
    if (line <= lines_.size() && lines_[line - 1].contains(" |")) {
      return {.place = node.where().key_path, .text = std::string(line, '\n') + text};
    }
    return {.place = node.where().Text() + ", within its text", .text = text + "\n"};
  }

  void ReadFiles() {
    const Node map = At("config.map");
    std::size_t bytes = 0;
    for (const doc::Value::Entry& entry : map.value().entries()) {
      const Node node(entry.value, errors_, "config.map." + entry.key);
      if (!node.set()) continue;
      if (!entry.value.AsString()) return node.FailType("a text (write `|` after the name)");
      if (!IsConfigMapKey(entry.key))
        return node.Fail("expected a name of letters, digits, `-`, `_` and `.`");
      const ChartValues::File& file = out_.files[entry.key] = FileAt(node);
      bytes += file.text.size();
      if (bytes > kMaxFilesBytes) return node.Fail("too many files to check; expected fewer");
      Inspect(file);
    }
    out_.config_map = Text("config.name");
    if (out_.config_map.empty()) return;
    if (!out_.files.empty()) At("config.name").Fail("set only one of config.name and config.map");
    out_.unchecked.push_back(
        fmt::format("the files in ConfigMap {} (config.name)", out_.config_map));
  }

  // A node only warns of most misspelt keys, so that it keeps its GPUs. Here it is not too late.
  void Inspect(const ChartValues::File& file) {
    auto documents = doc::ParseYamlDocuments(file.text, {.values = 10'000});
    if (!documents.ok()) return errors_.Add(file.place + ": " + documents.error().message());
    doc::Value& root = documents->front();
    const KeyFindings keys = CanonicalizeKeys(root);
    for (const DroppedKey& key : keys.dropped) {
      if (!key.meant.empty() || !key.parent.empty()) errors_.Add(file.place + ": " + key.message);
    }
    const doc::Value& strategy = root.At("flags").At("plugin").At("deviceListStrategy");
    if (!IsUnset(strategy)) strategies_of_files_ += doc::ToJson(strategy);
    file_has_mps_ |= !IsUnset(root.At("sharing").At("mps").At("resources"));
  }

  void CheckFallbackStrategies() {
    const std::string strategies = Text("config.fallbackStrategies");
    for (const std::string_view each : Split(strategies, ',')) {
      if (each.empty() || each == "named" || each == "single" || each == "empty") continue;
      At("config.fallbackStrategies")
          .Fail(fmt::format("expected named, single or empty, found \"{}\"", each));
    }
  }

  void ChooseDefaultFile() {
    std::string& chosen = out_.default_file = Text("config.default");
    if (out_.files.empty()) {
      if (!chosen.empty() && out_.config_map.empty()) {
        At("config.default").Fail("has no effect: expected the name of a file in config.map");
      }
      return chosen.clear();
    }
    std::vector<std::string> names;
    for (const auto& [name, file] : out_.files) names.push_back(name);
    if (!chosen.empty()) {
      if (!out_.files.contains(chosen))
        At("config.default").FailType("one of " + Join(names, ", "));
      return;
    }
    std::string strategies = Text("config.fallbackStrategies");
    if (root_.value().At("config").Find("fallbackStrategies") == nullptr)
      strategies = "named,single";
    if (Text("agent.enabled") != "true") strategies = "single";
    for (const std::string_view strategy : Split(strategies, ',')) {
      if (strategy == "named" && out_.files.contains("default")) chosen = "default";
      if (strategy == "single" && names.size() == 1) chosen = names.front();
      if (strategy == "empty" || !chosen.empty()) return;
    }
    At("config.map")
        .Fail(
            "no file is for nodes without the label nvidia.com/device-plugin.config: set "
            "config.default to one of " +
            Join(names, ", "));
  }

  void SetImpliedVariables() {
    const doc::Value& context = root_.value().At("securityContext");
    const bool needs_runtime = root_.value().TextAt("runtimeClassName").contains("nvidia") ||
                               (!IsUnset(context) && context.At("privileged").AsBool() != true);
    const bool has_own_files = !out_.config_map.empty();
    const std::string& named = strategies_of_files_;
    if (named.empty() && !has_own_files && !needs_runtime)
      out_.variables["DEVICE_LIST_STRATEGY"] = "auto";
    // It decides the strategy of a file that names none.
    const bool opens_driver =
        named.contains("driver-mounts") ||
        (!needs_runtime && (named.empty() || named.contains("auto") || named.contains("cdi")));
    out_.variables["WAIT_FOR_DRIVER"] = opens_driver ? "true" : "false";
    if (Text("mps.disableMPS") != "true" &&
        (Text("mps.enabled") == "true" || file_has_mps_ || has_own_files)) {
      out_.variables["MPS_ROOT"] = Text("mps.root");
    }
    if (const std::string name = Text("mig.configMap"); !name.empty()) {
      Set("MIG_CONFIG_FILE", "/mig-configs/config.yaml", At("mig.configMap"));
      out_.unchecked.push_back(fmt::format("the layouts in ConfigMap {} (mig.configMap)", name));
    }
  }

  void ReadEnv() {
    std::vector<std::string_view> known;
    for (const Option& option : AllOptions())
      known.insert(known.end(), option.env.begin(), option.env.end());
    const Node env = At("devicePlugin.env");
    for (const doc::Value::Entry& entry : env.value().entries()) {
      const Node node(entry.value, errors_, "devicePlugin.env." + entry.key);
      if (!node.set()) continue;
      if (!entry.value.is_scalar()) return node.FailType("a text");
      if (std::ranges::count(known, entry.key) > 0) {
        Set(entry.key, ChartText("", entry.value), node);
        continue;
      }
      // Short names, such as TZ and POD_IP, are close to ours by chance.
      constexpr std::size_t kShortName = 6;
      if (const auto nearest = Nearest(entry.key, known);
          nearest && entry.key.size() > kShortName) {
        return node.Fail(fmt::format("unknown variable: did you mean {}?", *nearest));
      }
      out_.unchecked.push_back(node.where().Text() + ", which is not an option of ndp");
    }
  }

  const std::vector<std::string_view> lines_;
  const doc::Value nothing_;
  FirstError errors_;
  const Node root_;
  ChartValues out_;
  std::set<std::string> read_;       // paths
  std::string strategies_of_files_;  // only for searching
  bool file_has_mps_ = false;
};

}  // namespace

Result<ChartValues> ReadChartValues(std::string_view text) {
  NDP_TRY(const std::vector<doc::Value> documents, doc::ParseYamlDocuments(text, {}));
  NDP_TRY(const std::string subchart, FindSubchartKey(documents.front()));
  const doc::Value& root = subchart.empty() ? documents.front() : documents.front().At(subchart);
  NDP_TRY(ChartKeys keys, CheckChartKeys(root));
  if (documents.size() > 1) {
    return Error(Code::kInvalidArgument,
                 fmt::format("line {}: expected one document; remove the `---` before this line",
                             documents[1].line()));
  }
  if (root.is_null()) {
    keys.warnings.emplace_back(
        "the file is empty, so the chart's defaults apply; if you want that, write `{}`");
  }
  return ValuesReader(text, root).Run(std::move(keys));
}

}  // namespace ndp::config
