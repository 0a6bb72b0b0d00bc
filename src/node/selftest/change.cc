#include "selftest/change.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <utility>

#include "base/text.h"
#include "instances/instances.h"
#include "instances/kubelet_roots.h"
#include "report/mig_labels.h"
#include "selftest/device_checks.h"
#include "selftest/gpu_use.h"
#include "selftest/plugin_status.h"
#include "selftest/temporary_plugin.h"

namespace ndp::selftest {
namespace {

using Request = status::ControlRequest::Command;

// The plugin waits this long for pods that a kubelet may be admitting, and opens the driver often.
Duration LimitOfChange(const SelftestOptions& options) {
  return std::chrono::seconds(30) + 5 * options.limit;
}

std::string MigText(const FoundGpu& gpu) {
  std::vector<std::string> places;
  for (const FoundMigDevice& mig : gpu.mig_devices) places.push_back(mig.place);
  if (!places.empty()) return "the MIG devices " + Join(places, ", ");
  return gpu.mig_on ? "MIG mode on, without devices" : "MIG mode off";
}

// The layout that the GPU has now.
TemporaryPlugin::Setup SetupLike(const FoundGpu& gpu) {
  if (!gpu.has_mig) return {.only_gpu = gpu.uuid};
  if (gpu.mig_devices.empty()) {
    return {.only_gpu = gpu.uuid, .layout = gpu.mig_on ? "all-enabled" : "all-disabled"};
  }
  std::map<std::string, int> counts;
  for (const FoundMigDevice& mig : gpu.mig_devices) ++counts[mig.profile];
  std::string text =
      "version: v1\nmig-configs:\n  as-found:\n  - devices: all\n    mig-enabled: true\n"
      "    mig-devices:\n";
  for (const auto& [profile, count] : counts) text += fmt::format("      {}: {}\n", profile, count);
  return {.only_gpu = gpu.uuid, .layout = "as-found", .mig_configs = text};
}

class GpuChange {
 public:
  GpuChange(const SelftestOptions& options, FoundGpu gpu, Checklist& list)
      : options_(options), found_(std::move(gpu)), list_(list), plugin_(options) {}

  void Run() {
    if (!Plan() || options_.dry_run) return;
    const std::optional<FoundGpu> divided = found_.has_mig ? Divide() : std::nullopt;
    // Without the layout, nothing would bring back the MIG devices that a reset destroys.
    if ((divided || !found_.has_mig) && Reset() && divided) CompareUuids(*divided);
    std::optional<FoundGpu> restored;
    WithoutInterrupts([&] { restored = Restore(); });
    if (restored) RunKernels(*restored);
  }

 private:
  bool Fail(const std::string& step, const std::string& why, std::string next_step) {
    return list_.Add({Outcome::kFailed, found_.name() + " " + step, why, std::move(next_step)});
  }
  bool Add(Outcome outcome, const std::string& step, std::string message) {
    return list_.Add({outcome, found_.name() + " " + step, std::move(message)});
  }

  // After a change the GPU may need a while, for example to join the fabric again.
  void RunKernels(const FoundGpu& gpu) {
    const auto is_usable = [](const report::NodeReport& node) {
      return std::ranges::none_of(node.conditions, &Condition::blocks);
    };
    (void)plugin_.AwaitStatus(is_usable, options_.limit, "");  // the check names what is wrong
    if (!Interrupted()) CheckDevices(options_, plugin_, {gpu}, list_);
  }

  Result<status::ResetAnswer> AskReset(Request command) {
    Result<doc::Value> answer = doc::Value();
    const auto is_final = [&] {
      answer =
          AskPlugin(plugin_.sockets(), {.command = command, .gpu = found_.uuid}, options_.limit);
      return answer.ok() || answer.error().code() != Code::kUnavailable;
    };
    NDP_TRY(WaitUntil(is_final, options_.limit, "the request to the plugin"));
    if (!answer.ok()) return answer.error();
    return status::ReadAnswer<status::ResetAnswer>(*answer);
  }

  Result<status::ResetAnswer> PlanReset() {
    NDP_TRY(plugin_.Start({.only_gpu = found_.uuid}));
    NDP_TRY(plugin_.AwaitDevices());
    const auto knows_links = [](const report::NodeReport& node) { return node.driver.links_read; };
    NDP_TRY(plugin_.AwaitStatus(knows_links, LimitOfChange(options_), "the query of the NVLinks"));
    return AskReset(Request::kResetPlan);
  }

  // Returns whether nothing is in the way.
  bool Plan() {
    list_.Begin(found_.name() + " plan");
    if (const auto user = FindUser(options_, found_)) {
      return Fail("plan", user->message, "choose a GPU that nothing uses");
    }
    if (found_.mig_on != found_.mig_pending) {
      return Fail("plan", "a change of its MIG mode is pending", "reboot the node first");
    }
    if (!found_.mig_obstacle.empty()) {
      return Fail("plan", "it could not be restored: " + found_.mig_obstacle,
                  "run the selftest as root, on a GPU without MIG or with whole MIG devices");
    }
    const auto reset = PlanReset();
    if (!reset.ok()) return Fail("plan", reset.error().message(), kDoctorStep);
    if (options_.dry_run) {
      if (found_.has_mig) {
        Add(Outcome::kPlanned, "MIG layout",
            found_.mig_devices.empty() ? "apply all-balanced"
                                       : "recreate its MIG devices after the reset");
      }
      Add(Outcome::kPlanned, "reset",
          Join(reset->steps.value_or(std::vector<std::string>()), "; "));
      if (found_.has_mig) Add(Outcome::kPlanned, "restore", MigText(found_));
    }
    if (reset->obstacles && !reset->obstacles->empty()) {
      return Fail("plan", Join(*reset->obstacles, "; "), "remove the cause, and try again");
    }
    if (options_.dry_run) return true;
    // For the person who has to restore it if we are killed.
    return Add(
        Outcome::kPassed, "plan",
        "nothing prevents the change" + (found_.has_mig ? "; it has " + MigText(found_) : ""));
  }

  // Waits until the GPU has the plugin's layout, and reads it.
  Result<FoundGpu> AwaitLayout() {
    const auto is_settled = [](const report::NodeReport& node) {
      return node.HasCondition(Reason::kMigManagerRuns) ||
             (node.mig_layout && node.mig_layout->state != report::kMigPending);
    };
    NDP_TRY(const report::NodeReport node,
            plugin_.AwaitStatus(is_settled, LimitOfChange(options_), "the change of MIG"));
    if (node.mig_layout && node.mig_layout->state == report::kMigSuccess) {
      return ReadGpuAgain(options_, found_);
    }
    std::vector<std::string> messages;
    for (const report::ConditionReport& each : node.conditions) messages.push_back(each.message);
    return Error(Code::kInternal, Join(messages, "; "));
  }

  // A GPU that is divided keeps its own layout, which the plugin then restores in the same places.
  std::optional<FoundGpu> Divide() {
    list_.Begin(found_.name() + " MIG layout");
    const bool own_layout = !found_.mig_devices.empty();
    const Status started = plugin_.Start(
        own_layout ? SetupLike(found_)
                   : TemporaryPlugin::Setup{.only_gpu = found_.uuid, .layout = "all-balanced"});
    const auto divided = started.ok() ? AwaitLayout() : started.error();
    if (!divided.ok() || divided->mig_devices.empty()) {
      Fail("MIG layout", divided.ok() ? "it has no MIG devices" : divided.error().message(),
           "see the limits in docs/sharing.md");
      return std::nullopt;
    }
    Add(Outcome::kPassed, "MIG layout", (own_layout ? "it keeps " : "it has ") + MigText(*divided));
    if (!own_layout) RunKernels(*divided);
    return *divided;
  }

  Status AwaitReset() {
    if (Interrupted()) return Error(Code::kUnavailable, "interrupted");
    // Some time has passed since the plan.
    if (const std::string other = FindOtherPlugin(options_); !other.empty()) {
      return Error(Code::kUnavailable, other);
    }
    NDP_TRY(AskReset(Request::kReset));
    using State = status::ResetAnswer::State;
    Result<status::ResetAnswer> progress = status::ResetAnswer();
    const auto is_over = [&](const report::NodeReport&) {
      progress = AskReset(Request::kResetProgress);
      return !progress.ok() ||
             (progress->state != State::kWaiting && progress->state != State::kRunning);
    };
    if (const auto waited = plugin_.AwaitStatus(is_over, LimitOfChange(options_), "the reset");
        !waited.ok()) {
      // Otherwise the plugin that restores the GPU would go on with it.
      WithoutInterrupts([this] { (void)AskReset(Request::kResetCancel); });
      return waited.error();
    }
    if (!progress.ok()) return progress.error();
    if (progress->state != State::kDone) return Error(Code::kInternal, progress->message);
    Add(Outcome::kPassed, "reset", progress->message);
    return {};
  }

  bool Reset() {
    list_.Begin(found_.name() + " reset");
    const Status done = AwaitReset();
    return done.ok() || Fail("reset", done.error().message(),
                             "see \"The reset fails\" in docs/troubleshooting.md");
  }

  void CompareUuids(const FoundGpu& before) {
    list_.Begin(found_.name() + " MIG UUIDs");
    const auto after = AwaitLayout();
    if (!after.ok()) {
      Fail("MIG UUIDs", "the layout was not restored after the reset: " + after.error().message(),
           "see the limits in docs/sharing.md");
      return;
    }
    const auto is_back = [&](const FoundMigDevice& mig) {
      const auto now = std::ranges::find(after->mig_devices, mig.place, &FoundMigDevice::place);
      return now != after->mig_devices.end() && now->uuid == mig.uuid;
    };
    // ndp works either way, so this is only a note.
    const auto same = std::ranges::count_if(before.mig_devices, is_back);
    Add(Outcome::kPassed, "MIG UUIDs",
        fmt::format("{} of {} devices have their UUID again after the reset{}", same,
                    before.mig_devices.size(),
                    same == std::ssize(before.mig_devices)
                        ? ""
                        : ", so pods on the others may not survive a reboot"));
  }

  std::optional<FoundGpu> Restore() {
    if (!found_.has_mig) return found_;
    list_.Begin(found_.name() + " restore");
    const Status started = plugin_.Start(SetupLike(found_));
    auto now = started.ok() ? AwaitLayout() : started.error();
    const std::string trouble = now.ok() ? "" : now.error().message();
    if (!now.ok()) now = ReadGpuAgain(options_, found_);  // it may never have changed
    if (now.ok() && now->mig_on == found_.mig_on && now->mig_pending == found_.mig_pending &&
        now->mig_instances == found_.mig_instances) {
      Add(Outcome::kPassed, "restore", "it has " + MigText(found_) + ", as before");
      return *now;
    }
    Fail("restore", trouble.empty() ? "it now has " + MigText(*now) : trouble,
         "restore it with nvidia-smi; it had " + MigText(found_));
    return std::nullopt;
  }

  const SelftestOptions& options_;
  const FoundGpu found_;
  Checklist& list_;
  TemporaryPlugin plugin_;
};

}  // namespace

std::string FindOtherPlugin(const SelftestOptions& options) {
  const std::filesystem::path& directory = options.kubelet_directory;
  const instances::Instances others(directory);
  if (others.IsAlone() && others.OtherProgramFor("nvidia.com/gpu").empty()) return "";
  if (const std::string socket = others.OtherDraPlugins("").other_driver; !socket.empty()) {
    return "another GPU plugin runs: " + (instances::RegistryOf(directory) / socket).string();
  }
  return fmt::format("another GPU plugin runs in {}, or that directory is not accessible",
                     directory.string());
}

void CheckChanges(const SelftestOptions& options, const FoundGpu& gpu, Checklist& list) {
  GpuChange(options, gpu, list).Run();
}

}  // namespace ndp::selftest
