// Sequences of events, with real files and the real verdict on a node that the test describes.
#include "app/live_config.h"

#include <fmt/format.h>
#include <gtest/gtest.h>

#include <filesystem>
#include <map>
#include <set>

#include "base/text.h"
#include "testing/captured_output.h"
#include "testing/library_files.h"
#include "testing/manual_clock.h"
#include "testing/temp_dir.h"
#include "testing/test_machine.h"

namespace ndp::app {
namespace {

const std::map<std::string, std::string> kConfigFiles = {
    {"A", "{version: v1, rescanInterval: 7s}\n"},
    {"B", "{version: v1, rescanInterval: 8s}\n"},
    {"C", "{version: v1, rescanInterval: 9s}\n"},
    {"invalid", "{version: v7}\n"},
    {"inapplicable", "{version: v1, rescanInterval: 10s}\n"},
    // The node has only two GPUs.
    {"misfit",
     "{version: v1, sharing: {timeSlicing: {resources: "
     "[{name: nvidia.com/gpu, devices: [7], replicas: 2}]}}}\n"}};

std::string NameOfConfig(const std::string& text) {
  for (const auto& [name, content] : kConfigFiles) {
    if (content == text) return name;
  }
  return "nothing";
}

// The events:
//   start           a new process starts
//   file F          the agent links the file F; "file none" removes the link
//   edit F          the same, but the process has not noticed it yet
//   saved F         an earlier or another process has saved F
//   only F          the agent links F as the only configuration
//   lack F, cure F  the node lacks something that F needs, or has it again
//   driver late     no driver has been found since the boot
//   driver away     the GPUs are known, but the driver is unavailable
//   driver on       the driver works
//   driver moves    the driver appears in another directory
//   runtime off/on  whether the container runtime answers; a lack is invisible without it
//   serve off/on    whether the instance serves, and therefore saves
class ConfiguredNode {
 public:
  ConfiguredNode() {
    for (const auto& [name, text] : kConfigFiles) dir_.Write("files/" + name, text);
    for (const char* name : {"kubelet", "agent"}) std::filesystem::create_directory(dir_ / name);
    inputs_.env = [](const std::string&) { return std::optional<std::string>(); };
    inputs_.flags = {{"config-file", {(dir_ / "agent/config.yaml").string()}},
                     {"enable-resource-naming", {"true"}},
                     {"agent-dir", {(dir_ / "agent").string()}},
                     {"kubelet-socket", {(dir_ / "kubelet/kubelet.sock").string()}}};
    inputs_.adjust = [this](config::Loaded& loaded) {
      loaded.settings.common.driver_root = driver_root_;
      loaded.settings.common.driver_root_ctr_path = dir_.path().string() + driver_root_;
    };
  }

  // Returns the state after the update that follows the event.
  std::string After(std::string_view event) {
    const auto words = Split(event, ' ');
    Apply(words.front(), std::string(words.back()));
    if (config_ == nullptr) return "";
    config_->JudgeAgain();
    config_->BuildResources();
    if (serves_) config_->Save();
    return Describe();
  }

 private:
  void Apply(std::string_view verb, const std::string& object) {
    if (verb == "start") {
      Start();
    } else if (verb == "file" || verb == "edit") {
      Link("config.yaml", object);
      if (verb == "file" && config_ != nullptr) config_->Reload("the file has changed");
    } else if (verb == "saved") {
      dir_.Write("kubelet/.ndp-config", kConfigFiles.at(object));
    } else if (verb == "only") {
      Link("only.yaml", object);
    } else if (verb == "lack") {
      lacking_.insert(object);
    } else if (verb == "cure") {
      lacking_.erase(object);
    } else if (verb == "driver") {
      ChangeDriver(object);
    } else if (verb == "runtime") {
      has_runtime_ = object == "on";
    } else {
      ASSERT_EQ(verb, "serve");
      serves_ = object == "on";
    }
  }

  void Link(const std::string& link, const std::string& file) const {
    std::filesystem::remove(dir_ / "agent" / link);
    if (file != "none")
      std::filesystem::create_symlink(dir_ / "files" / file, dir_ / "agent" / link);
  }

  void ChangeDriver(const std::string& how) {
    if (how == "moves") {
      driver_root_ = "/moved";
      dir_.Write("moved/usr/lib64/libnvidia-ml.so.1", ElfFile("libnvidia-ml.so.1"));
      return config_->FollowDriver();
    }
    has_driver_ = how == "on";
    machine_ = std::make_shared<inventory::MachineState>(how == "late" ? inventory::MachineState()
                                                                       : TestGpus(2));
  }

  void Start() {
    config_.reset();
    auto loaded = config::Load(inputs_);
    if (!loaded) loaded = config::LoadSaved(inputs_, loaded.error());
    ASSERT_TRUE(loaded.ok()) << loaded.error();
    const auto apply = [](const config::Loaded& next) {
      const bool fails = NameOfConfig(next.text) == "inapplicable";
      return fails ? Status(Error(Code::kUnavailable, "the port is in use")) : Status();
    };
    const auto sight = [this] { return has_driver_ ? Sight{true, true, has_runtime_} : Sight(); };
    config_ = std::make_unique<LiveConfig>(
        *std::move(loaded), LiveConfig::Deps{{*loop_, clock_, directories_, metrics_, [] {}},
                                             conditions_,
                                             inputs_,
                                             [this] { return machine_; },
                                             apply,
                                             std::bind_front(&ConfiguredNode::Compare, this),
                                             sight});
  }

  Verdict Compare(const config::Loaded& next, const config::Loaded& present,
                  const std::optional<Lack>& last) const {
    const bool is_late = machine_->platform == inventory::Platform::kUnknown;
    const auto examine = [&](const config::Loaded& loaded) {
      Findings findings{.driver_is_away = !has_driver_};
      const std::string name = NameOfConfig(loaded.text);
      if (!is_late && has_runtime_ && lacking_.contains(name)) {
        findings.lacks.push_back({.subject = name, .text = "the hook of " + name + " is missing"});
      }
      return findings;
    };
    return Judge({examine(next), examine(present), is_late, last});
  }

  std::string Describe() const {
    const std::pair<std::string, std::string> problems[] = {
        {"unknown version", "invalid"},
        {"timeSlicing", "misfit"},
        {"the port", "inapplicable"},
        {"hook of B", "B lacks"},
        {"hook of C", "C lacks"},
        {"until the driver", "waits"},
        {config::kAgentHasNotChosen, "no agent"}};
    std::string text = fmt::format("uses {}, saved {}", NameOfConfig(config_->loaded().text),
                                   NameOfConfig(dir_.Read("kubelet/.ndp-config")));
    for (const Condition& condition : config_->conditions()) {
      std::string name = condition.message;
      for (const auto& [words, problem] : problems) {
        if (condition.message.contains(words)) name = problem;
      }
      text += (condition.reason == Reason::kConfigInvalid ? ", error: " : ", warning: ") + name;
    }
    if (!config_->Ready().ok()) text += ", not ready";
    if (config_->settings().common.driver_root == "/moved") text += ", moved";
    return text;
  }

  const CapturedOutput log_{stderr};
  const TempDir dir_;
  const ManualClock clock_;
  const std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  os::DirectoryWatcher directories_{*loop_};
  metrics::Registry metrics_;
  const Conditions conditions_{clock_};
  config::Inputs inputs_;
  std::shared_ptr<const inventory::MachineState> machine_ =
      std::make_shared<inventory::MachineState>(TestGpus(2));
  std::set<std::string> lacking_;
  std::string driver_root_ = "/first";
  bool has_driver_ = true, has_runtime_ = true, serves_ = true;
  std::unique_ptr<LiveConfig> config_;
};

struct ConfigStory {
  const char* name;
  // Events, separated by commas, and the state after the last of them.
  std::vector<std::pair<const char*, const char*>> steps;
};

const ConfigStory kConfigStories[] = {
    {"a valid file is used and saved",
     {{"file A, start", "uses A, saved A"}, {"file B", "uses B, saved B"}}},
    {"an invalid file is refused, also after a restart",
     {{"file A, start, file invalid", "uses A, saved A, error: invalid, not ready"},
      {"start", "uses A, saved A, error: invalid, not ready"},
      {"file A", "uses A, saved A"}}},
    {"a file that cannot be applied is refused",
     {{"file A, start, file inapplicable", "uses A, saved A, error: inapplicable, not ready"},
      {"file B", "uses B, saved B"}}},
    {"a file that does not fit is refused, also after a restart",
     {{"file A, start, file misfit", "uses A, saved A, error: misfit, not ready"},
      {"start", "uses A, saved A, error: misfit, not ready"},
      {"file B", "uses B, saved B"}}},
    {"a first file that does not fit is not saved",
     {{"file misfit, start", "uses misfit, saved nothing, error: misfit, not ready"},
      {"file A", "uses A, saved A"}}},
    {"a saved file stays in use if the machine has changed",
     {{"saved misfit, file misfit, start", "uses misfit, saved misfit"}}},
    {"a file is saved only when it has fitted the GPUs",
     {{"saved A, driver late, file B, start", "uses B, saved A"},
      {"file C", "uses C, saved A"},
      {"driver on", "uses C, saved C"}}},
    {"a misfit shows when the driver arrives",
     {{"saved A, driver late, file misfit, start", "uses misfit, saved A"},
      {"driver on", "uses A, saved A, error: misfit, not ready"}}},
    {"a lack is refused until it is cured and the driver is available",
     {{"lack B, file A, start, file B", "uses A, saved A, error: B lacks, not ready"},
      {"driver away, cure B", "uses A, saved A, error: B lacks, not ready"},
      {"file B", "uses A, saved A, error: B lacks, not ready"},
      {"driver on", "uses B, saved B"}}},
    {"a lack is refused after a restart, and undoing the change clears it",
     {{"lack B, saved A, file B, start", "uses A, saved A, error: B lacks, not ready"},
      {"file A", "uses A, saved A"},
      {"cure B", "uses A, saved A"}}},
    {"a change waits for the driver",
     {{"file A, start, driver away, file B", "uses A, saved A, warning: waits"},
      {"start", "uses A, saved A, warning: waits"},
      {"driver on", "uses B, saved B"}}},
    {"a change that has waited can be refused",
     {{"file A, start, driver away, file B, lack B",
       "uses A, saved A, error: B lacks, not ready"}}},
    {"only the newest file counts",
     {{"lack B, file A, start, file B, driver away", "uses A, saved A, error: B lacks, not ready"},
      {"file C", "uses A, saved A, warning: waits"},
      {"file invalid", "uses A, saved A, error: invalid, not ready"},
      {"file C", "uses A, saved A, warning: waits"},
      {"file A", "uses A, saved A"}}},
    {"a lack that shows after a boot brings the saved file back",
     {{"lack B, saved A, driver late, file B, start", "uses B, saved A"},
      {"driver on", "uses A, saved A, error: B lacks, not ready"},
      {"cure B", "uses B, saved B"}}},
    {"a file that has never met the driver is not brought back",
     {{"lack C, saved A, driver late, file B, start, file C", "uses C, saved A"},
      {"driver on", "uses A, saved A, error: C lacks, not ready"}}},
    {"a lack that shows when the runtime answers undoes the saving too",
     {{"lack B, runtime off, file A, start, file B", "uses B, saved B"},
      {"driver away, runtime on", "uses B, saved B"},
      {"driver on", "uses A, saved A, error: B lacks, not ready"}}},
    {"a lack after a complete check does not undo the change",
     {{"runtime off, file A, start, file B, runtime on", "uses B, saved B"},
      {"lack B", "uses B, saved B"}}},
    {"undoing a change does not forget a newer file that is refused",
     {{"lack B, runtime off, file A, start, file B, driver away, file C",
       "uses B, saved B, warning: waits"},
      {"lack C, runtime on", "uses B, saved B, error: C lacks, not ready"},
      {"driver on", "uses A, saved A, error: B lacks, not ready"},
      {"cure C", "uses C, saved C"}}},
    {"an instance saves a new file once, when it serves",
     {{"saved A, serve off, file B, start", "uses B, saved A"},
      {"serve on", "uses B, saved B"},
      {"saved C", "uses B, saved C"},
      {"file B", "uses B, saved C"}}},
    {"a late agent is only a warning",
     {{"saved A, start", "uses A, saved A, warning: no agent, not ready"},
      {"file B", "uses B, saved B"},
      {"file none", "uses B, saved B, warning: no agent, not ready"},
      {"file invalid", "uses B, saved B, error: invalid, not ready"}}},
    {"the only configuration is used until the agent chooses",
     {{"serve off, only A, start", "uses A, saved nothing, warning: no agent, not ready"},
      {"driver moves", "uses A, saved nothing, warning: no agent, not ready, moved"}}},
    {"the file in use follows the driver",
     {{"file A, start, driver moves", "uses A, saved A, moved"}}},
    {"a changed file needs a verdict before it follows the driver",
     {{"file A, start, edit B, driver moves", "uses A, saved A"}}},
    {"following the driver keeps the error of the file",
     {{"file A, start, file invalid, driver moves",
       "uses A, saved A, error: invalid, not ready, moved"}}},
    {"following the driver keeps a change waiting",
     {{"file A, start, driver away, file B, driver moves",
       "uses A, saved A, warning: waits, moved"}}},
};

TEST(FileStateTest, OnlyTheKindOfAnErrorShowsALateAgent) {
  EXPECT_EQ(NextFileState({}, {.error = Error(config::kAgentIsLate, "any text")}).state,
            FileState::State::kAwaitsAgent);
  EXPECT_EQ(NextFileState({}, {.error = Error(Code::kNotFound, config::kAgentHasNotChosen)}).state,
            FileState::State::kInvalid);
}

TEST(LiveConfigTest, SequencesOfEvents) {
  for (const ConfigStory& story : kConfigStories) {
    ConfiguredNode node;
    for (const auto& [events, expected] : story.steps) {
      std::string state;
      for (const std::string_view event : Split(events, ',')) state = node.After(Trim(event));
      EXPECT_EQ(state, expected) << story.name << ", after: " << events;
    }
  }
}

}  // namespace
}  // namespace ndp::app
