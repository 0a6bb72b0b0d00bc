// The steps from the old plugin to our chart. No command removes a plugin unless ndp is ready on
// all nodes and offers GPUs, also if someone pastes all of them at once.
#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "base/text.h"
#include "kube/names.h"
#include "kube/object.h"
#include "kubectl/fleet.h"
#include "kubectl/migrate/migrate.h"
#include "kubectl/migrate/migrate_commands.h"

namespace ndp::kubectl {
namespace {

constexpr std::string_view kMpsEnds =
    "This terminates the programs that use MPS: stop their pods first.";

class StepPlanner : StepCommands {
 public:
  using StepCommands::StepCommands;

  void Plan() {
    const std::string name = fmt::format("DaemonSet {}/{}", old_.name_space(), old_.name());
    const std::string release = Annotation("meta.helm.sh/release-name");
    BeginRollback();
    if (!facts_.cluster_policy.is_null()) {
      plan_.from = fmt::format("the GPU Operator's {}", name);
      FromOperator();
    } else if (const std::string owner = GitOwnerOf(old_.object());
               !owner.empty() &&
               (IsDns1123Subdomain(release) || !old_.Label("helm.sh/chart").empty())) {
      plan_.from = fmt::format("the {} of {}", name, owner);
      FromChartInGit(owner, IsDns1123Subdomain(release) ? release : InstanceOfPods());
    } else if (IsDns1123Subdomain(release)) {
      plan_.from = fmt::format("the {} of the Helm release {}", name, release);
      FromRelease(release);
    } else if (!old_.Label("helm.sh/chart").empty()) {
      plan_.from = fmt::format("the {} of the chart {}", name, old_.Label("helm.sh/chart"));
      FromRenderedChart();
    } else {
      plan_.from = "the " + name;
      FromManifest();
    }
    CarryOverMps();
    CompareOffer();
    plan_.way_back.push_back({.text = "Verify that all nodes have allocatable GPUs again.",
                              .command = Tool("kubectl ndp", "")});
    Warn();
  }

 private:
  std::string Delete(const DaemonSet& daemon_set) const {
    return fmt::format("{} delete daemonset {} --cascade=foreground", Kubectl(),
                       kube::CheckedName(daemon_set.name()));
  }

  // Argo CD can write its Application's name into this label of the DaemonSet, but not of its pods.
  std::string InstanceOfPods() const {
    const doc::Value& metadata = old_.object().At("spec").At("template").At("metadata");
    const std::string instance = metadata.At("labels").TextAt(kInstanceLabel);
    return instance.empty() ? old_.Label(kInstanceLabel) : instance;
  }

  // namespaceOverride moves the plugin, but leaves Node Feature Discovery in the release's.
  bool IsInItsNamespace(const DaemonSet& other) const {
    constexpr std::string_view kKey = "meta.helm.sh/release-namespace";
    const std::string of_release = other.metadata().At("annotations").TextAt(kKey);
    if (other.name_space() == old_.name_space()) return true;
    if (of_release != Annotation(kKey)) return false;
    // A chart that another tool has rendered does not name its release's namespace.
    return !of_release.empty() || (!other.Label("helm.sh/chart").empty() &&
                                   GitOwnerOf(other.object()) == GitOwnerOf(old_.object()));
  }

  // The DaemonSets that came with the old plugin.
  std::vector<DaemonSet> Companions(const std::function<bool(const DaemonSet&)>& wanted) const {
    std::vector<DaemonSet> found;
    for (const doc::Value& object : facts_.daemon_sets) {
      const DaemonSet each(object);
      if (&object != &old_.object() && IsInItsNamespace(each) &&
          each.ClusterPolicy() == old_.ClusterPolicy() &&
          each.Label(kInstanceLabel) == old_.Label(kInstanceLabel) && wanted(each)) {
        found.push_back(each);
      }
    }
    return found;
  }
  std::vector<DaemonSet> CompanionsThatRun(std::string_view program) const {
    return Companions(
        [program](const DaemonSet& each) { return !each.ContainerThatRuns(program).is_null(); });
  }
  std::vector<DaemonSet> RunningMps() const {
    std::vector<DaemonSet> found = CompanionsThatRun("mps-control-daemon");
    std::erase_if(found, [](const DaemonSet& each) { return each.wanted_pods() == 0; });
    return found;
  }

  // The other settings of its pods are those of the plugin.
  void CarryOverMps() {
    const auto set = [this](std::string_view key, doc::Value value) {
      if (plan_.values.Find("mps") == nullptr) plan_.values.Set("mps", doc::Value::Map());
      plan_.values.Find("mps")->Set(key, std::move(value));
    };
    for (const DaemonSet& mps : CompanionsThatRun("mps-control-daemon")) {
      if (mps.pod().At("hostNetwork").AsBool().value_or(false)) set("enableHostNetwork", true);
      const doc::Value& daemon = mps.ContainerThatRuns("mps-control-daemon");
      const std::string gpus =
          kube::ItemWith(daemon.At("env"), "name", "NVIDIA_VISIBLE_DEVICES").TextAt("value");
      if (!gpus.empty() && gpus != "all") set("nvidiaVisibleDevices", gpus);
      const doc::Value& resources = daemon.At("resources");
      if (!resources.entries().empty() && resources != old_.PluginContainer().At("resources"))
        set("resources", resources);
      if (!mps.pod().At("hostPID").AsBool().value_or(false)) {
        plan_.notes.emplace_back(
            "ndp's MPS pods have hostPID, unlike the old ones: they must see their clients.");
      }
    }
  }

  // Our pods that find GPU nodes go where those of Node Feature Discovery were.
  void CarryOverWorker(const DaemonSet& old) {
    doc::Value worker = doc::Value::Map();
    const auto copy = [&worker](std::string_view key, const doc::Value& value) {
      if (!value.items().empty() || !value.entries().empty() || !value.Text().empty())
        worker.Set(key, value);
    };
    for (const char* key :
         {"nodeSelector", "affinity", "tolerations", "priorityClassName", "hostNetwork"}) {
      if (old.pod().At(key).AsBool() != false) copy(key, old.pod().At(key));
    }
    copy("resources", old.ContainerThatRuns("nfd-worker").At("resources"));
    const doc::Value& metadata = old.object().At("spec").At("template").At("metadata");
    doc::Value annotations = doc::Value::Map();
    for (const doc::Value::Entry& each : metadata.At("annotations").entries()) {
      if (each.key != "checksum/config") annotations.Set(each.key, each.value);
    }
    copy("annotations", annotations);
    if (!worker.entries().empty()) plan_.values.Find("nfd")->Set("worker", std::move(worker));
  }

  // How many of the old plugin's nodes have Healthy devices, as far as the counts tell.
  std::int64_t NodesWithOffer() const {
    const auto offers = [](const doc::Value& node) {
      return NodeGpus::OnlyResources(node).allocatable() > 0;
    };
    return std::min<std::int64_t>(
        std::ranges::count_if(facts_.nodes, offers),
        old_.object().At("status").At("desiredNumberScheduled").AsInt().value_or(0));
  }

  void BeginRollback() {
    plan_.way_back.push_back(
        {.text = "Cordon each node that has a broken or fenced GPU. NVIDIA's plugin does not know "
                 "about earlier faults, and can advertise these GPUs as healthy.",
         .command = Tool("kubectl ndp", "")});
    if (RunningMps().empty()) return;
    plan_.way_back.push_back(
        {.text = "Delete the pods that use MPS. ndp's MPS pods wait for them, and must terminate "
                 "before NVIDIA's start."});
  }

  // `when`: the beginning of the sentence.
  void RestartOldPlugin(std::string_view when) {
    MigrationStep step{
        .text = fmt::format("{}, restart its pods. On Kubernetes 1.36 and earlier, a node on which "
                            "both plugins have run otherwise has no allocatable GPUs.",
                            when),
        .command = fmt::format("{} rollout restart daemonset/{}", Kubectl(),
                               kube::CheckedName(old_.name()))};
    if (old_.object().At("spec").At("updateStrategy").TextAt("type") == "OnDelete") {
      step.text += " Its update strategy is OnDelete, so delete the pods yourself.";
      step.command.clear();
    }
    plan_.way_back.push_back(std::move(step));
  }

  // `restore` undoes the removal of the old plugin. `owner`: see GitOwnerOf.
  void RollBackInstall(MigrationStep restore, const std::string& owner) {
    plan_.way_back.push_back(
        {.text = fmt::format("Uninstall ndp, and wait until its pods have terminated. New GPU pods "
                             "cannot start until the rollback is complete.{}",
                             owner.empty() ? "" : " If ndp's chart is in Git, remove it there."),
         .command = Uninstall(FreeReleaseName())});
    RestartOldPlugin("If the old plugin is still running");
    if (!owner.empty()) {
      restore = {.text =
                     fmt::format("Otherwise, revert your change in the Git source of {}.", owner)};
    }
    plan_.way_back.push_back(std::move(restore));
  }

  // For ndp's chart in the place of the old one.
  void RollBackUpgrade(MigrationStep restore) {
    if (!RunningMps().empty()) {
      plan_.way_back.push_back(
          {.text = "Remove ndp's MPS pods.",
           .command = fmt::format("{} delete daemonset {} --cascade=foreground --ignore-not-found",
                                  Kubectl(), kube::CheckedName(old_.name()) + "-mps")});
    }
    plan_.way_back.push_back(std::move(restore));
    const doc::Value& strategy = old_.object().At("spec").At("updateStrategy");
    const std::string surge = strategy.At("rollingUpdate").TextAt("maxSurge");
    if (strategy.TextAt("type") == "OnDelete") {
      plan_.way_back.push_back(
          {.text = "Delete ndp's pods, because the old update strategy OnDelete keeps them."});
    } else if (surge.find_first_of("123456789") != std::string::npos) {
      RestartOldPlugin("The old plugin has a maxSurge. When it has replaced ndp on all nodes");
    }
  }

  // `owner`: see GitOwnerOf. Then the removal is a change in Git, and has no command.
  // `mps_ends`: a command that returns when the old MPS pods are gone; empty if there are none.
  void InstallBeside(const MigrationStep& removal, const std::string& owner,
                     const std::string& mps_ends) {
    const std::string release = FreeReleaseName(), ready = Rollout(DaemonSetOfRelease(release));
    if (doc::Value* labels = plan_.values.Find("selectorLabelsOverride"))
      labels->Set(kInstanceLabel, release);
    MigrationStep install{.text = "Install ndp beside the old plugin.",
                          .command = Helm("install", release, old_.name_space())};
    if (!mps_ends.empty()) {
      install.text += " Its MPS pods must wait, because a node can have only one.";
      install.command += " --set mps.nodeSelector.migration=pending";
    }
    plan_.steps.push_back(std::move(install));
    const std::string check =
        fmt::format("{} && {}", ready,
                    CheckPods(release, mps_ends.empty() ? "" : "--before-mps", NodesWithOffer()));
    if (owner.empty()) {
      plan_.steps.push_back(
          {.text = "When ndp is ready on all nodes and advertises their GPUs, " + removal.text,
           .command = fmt::format("{} && {}", check, removal.command)});
    } else {
      plan_.steps.back().text += fmt::format(
          " Or add the chart to Git, with the release name {}, the namespace {}, these values, and "
          "any that the command sets.",
          release, old_.name_space());
      plan_.steps.push_back(
          {.text = "Check that ndp is ready on all nodes and advertises their GPUs.",
           .command = check});
      plan_.steps.push_back({.text = fmt::format("{} would undo a manual change. Only if the check "
                                                 "has passed, change its source in Git: {}",
                                                 owner, removal.text)});
    }
    if (mps_ends.empty()) return;
    plan_.steps.push_back({.text = "When the old MPS pods have terminated, start ndp's.",
                           .command = fmt::format("{} && {} && {}", ready, mps_ends,
                                                  Helm("upgrade", release, old_.name_space()))});
    if (owner.empty()) return;
    plan_.steps.back().text +=
        " If ndp's chart is in Git, omit the last line, and then remove mps.nodeSelector.migration "
        "there.";
  }

  void FromOperator() {
    const std::vector<DaemonSet> mps = RunningMps();
    std::string text =
        "turn off the Operator's plugin, and its feature discovery, which would undo ndp's labels.";
    const std::string owner = GitOwnerOf(facts_.cluster_policy);
    if (!owner.empty()) text += " That is devicePlugin.enabled=false and gfd.enabled=false.";
    if (!mps.empty()) text += fmt::format(" {}", kMpsEnds);
    const auto patch = [this](bool plugin, bool gfd) {
      return fmt::format(
          "{} patch clusterpolicies.nvidia.com {} --type=merge -p "
          R"('{{"spec":{{"devicePlugin":{{"enabled":{}}},"gfd":{{"enabled":{}}}}}}}')",
          Tool("kubectl", ""), old_.ClusterPolicy(), plugin, gfd);
    };
    const bool had_gfd = facts_.cluster_policy.At("spec").At("gfd").At("enabled").AsBool() != false;
    RollBackInstall({.text = "Otherwise, enable it again, and restore the Operator's own values.",
                     .command = patch(true, had_gfd)},
                    owner);
    InstallBeside({.text = text, .command = patch(false, false)}, owner,
                  mps.empty() ? ""
                              : fmt::format("{} wait --for=delete pod --timeout=10m -l "
                                            "app=nvidia-device-plugin-mps-control-daemon",
                                            Kubectl()));
    if (!owner.empty()) return;
    plan_.steps.push_back(
        {.text = "Put devicePlugin.enabled=false and gfd.enabled=false into the Operator's own "
                 "values too. Otherwise its next upgrade can enable both again."});
  }

  void FromManifest() {
    const std::vector<DaemonSet> mps = RunningMps();
    const std::string owner = GitOwnerOf(old_.object());
    std::string text =
        "remove the old plugin. Also remove its manifest from whatever applies it again.";
    std::string mps_ends = mps.empty() ? "" : Delete(mps.front());
    if (!owner.empty()) {
      text = fmt::format("remove the old plugin's manifests.{}", PruneAdvice(owner));
      if (!mps.empty()) {
        text += fmt::format(" {}", kMpsEnds);
        mps_ends += " --ignore-not-found";
      }
    }
    InstallBeside({.text = text, .command = Delete(old_)}, owner, mps_ends);
    RollBackInstall({.text = "Otherwise, apply the manifests of the old plugin again."}, owner);
    if (owner.empty() && !mps.empty()) plan_.steps.back().text += fmt::format(" {}", kMpsEnds);
    for (const doc::Value& object : facts_.daemon_sets) {
      const DaemonSet each(object);
      if (each.name().contains("gpu-feature-discovery")) {
        plan_.notes.push_back(
            fmt::format("ndp labels its nodes. Remove the DaemonSet {}/{} from them, or the two "
                        "undo each other's labels.",
                        each.name_space(), each.name()));
      }
    }
  }

  // The chart's DaemonSet takes the place of the old one, whose name and selector cannot change.
  void KeepNames(const std::string& release) {
    if (old_.name() != DaemonSetOfRelease(release))
      plan_.values.Set("fullnameOverride", old_.name());
    const doc::Value& selector = old_.object().At("spec").At("selector").At("matchLabels");
    if (selector.entries().size() != 2 || selector.TextAt(kNameLabel) != kChartName ||
        selector.TextAt(kInstanceLabel) != release) {
      plan_.values.Set("selectorLabelsOverride", selector);
    }
    ReplaceFeatureDiscovery();
  }

  void ReplaceFeatureDiscovery() {
    for (const DaemonSet& each : CompanionsThatRun("gpu-feature-discovery")) {
      plan_.notes.push_back(
          fmt::format("The DaemonSet {} is deleted, because ndp's plugin sets the labels. So the "
                      "values below gfd, noTimestamp and sleepInterval are omitted, and "
                      "nvidia.com/gfd.timestamp is not updated.",
                      each.name()));
    }
    if (Companions([](const DaemonSet& each) {
          return each.Label(kNameLabel) == "node-feature-discovery" ||
                 !each.ContainerThatRuns("nfd-worker").is_null();
        }).empty()) {
      return;
    }
    plan_.values.Set("nfd", doc::MapOf({{"enabled", true}}));
    for (const DaemonSet& worker : CompanionsThatRun("nfd-worker")) CarryOverWorker(worker);
    plan_.notes.emplace_back(
        "Node Feature Discovery is uninstalled with the old chart, and ndp finds the GPU nodes "
        "instead. The nodes keep their labels. If you need its other labels, install it with its "
        "own chart.");
    const auto is_old = [](const doc::Value& node) {
      return WildcardMatch("v1.2*.*", node.At("status").At("nodeInfo").TextAt("kubeletVersion"));
    };
    if (std::ranges::any_of(facts_.nodes, is_old)) {
      plan_.problems.emplace_back(
          "Before Kubernetes 1.30, ndp labels nodes only with agent.labelNode=true "
          "(docs/reference/security.md). Add that value, or install Node Feature Discovery.");
    }
  }

  // Returns that of the release. If that is unknown, it may differ from the plugin's.
  std::string KeepNamespace() {
    const std::string name_space = Annotation("meta.helm.sh/release-namespace");
    if (name_space != old_.name_space()) plan_.values.Set("namespaceOverride", old_.name_space());
    return IsDns1123Subdomain(name_space) ? name_space : old_.name_space();
  }

  // The DaemonSet keeps its name, so `rollout status` also succeeds if nothing has replaced it.
  void CheckNewPods(std::string text, const std::string& release) {
    const std::string selected =
        old_.object().At("spec").At("selector").At("matchLabels").TextAt(kInstanceLabel);
    plan_.steps.push_back({.text = std::move(text),
                           .command = fmt::format("{} && {}", Rollout(old_.name()),
                                                  CheckPods(selected.empty() ? release : selected,
                                                            "", NodesWithOffer()))});
  }

  void FromRelease(const std::string& release) {
    const std::string name_space = KeepNamespace();
    KeepNames(release);
    // NVIDIA's chart can truncate the name of its MPS DaemonSet to that of ndp's. The step must
    // then refuse a migrated release, because it would delete ndp's MPS pods.
    const bool is_repeatable =
        std::ranges::count(RunningMps(), old_.name() + "-mps", &DaemonSet::name) == 0;
    // The objects of a subchart look the same, and the upgrade would remove all others.
    MigrationStep upgrade{
        .text =
            "Upgrade the release. Kubernetes replaces the pods node by node, and stops if one does "
            "not become ready. The command does nothing if NVIDIA's chart is only a part of your "
            "own; then replace that part with ndp's chart and these values.",
        .command = fmt::format("{} get metadata {} | grep -xE 'CHART: ({}{})' && ",
                               Tool("helm", name_space), release, kChartName,
                               is_repeatable ? "|ndp" : "")};
    for (const DaemonSet& mps : RunningMps()) {
      upgrade.text += fmt::format(" The old MPS pods are deleted first. {}", kMpsEnds);
      upgrade.command += Delete(mps) + " --ignore-not-found && ";
    }
    upgrade.command += Helm("upgrade", release, name_space);
    plan_.steps.push_back(std::move(upgrade));
    CheckNewPods("Wait for the new pods, and check that they advertise GPUs.", release);
    const std::string helm = Tool("helm", name_space);
    plan_.way_back.push_back(
        {.text = fmt::format("Find the last REVISION that has the chart {}.", kChartName),
         .command = fmt::format("{} history {}", helm, release)});
    RollBackUpgrade({.text = "Roll back to that revision.",
                     .command = fmt::format("{} rollback {} REVISION", helm, release)});
  }

  // From 2.2 on, Flux uninstalls a release whose chart gets another name.
  void KeepFluxFromUninstalling() {
    plan_.steps.push_back(
        {.text =
             "In the HelmRelease, set spec.upgrade.chartNameChangeStrategy: InPlaceUpdate, which "
             "needs helm-controller 1.6. Without it, Flux 2.2 and later uninstall the old chart "
             "first. All nodes then lose their plugin at once, and no new GPU pod starts until "
             "ndp runs."});
    if (plan_.values.Find("nfd") != nullptr) {
      plan_.steps.push_back(
          {.text = "If you cannot set that, set spec.uninstall.disableHooks: true. Otherwise the "
                   "uninstall removes all labels of Node Feature Discovery from all nodes."});
    }
  }

  void FromChartInGit(const std::string& owner, const std::string& release) {
    KeepNames(release);
    std::string_view fields = "the chart and its values";
    if (owner.contains("HelmRelease ")) {
      fields = "spec.chart (or spec.chartRef) and spec.values";
      KeepFluxFromUninstalling();
    }
    if (owner.starts_with("Argo")) fields = "spec.source and its helm.valuesObject";
    ReplaceChart(release,
                 fmt::format("{} would undo a helm upgrade. In Git, set {} to your copy of ndp's "
                             "chart and to these values. Remove the old values, and keep the "
                             "release's name.",
                             owner, fields));
  }

  void FromRenderedChart() {
    const std::string release = InstanceOfPods();
    KeepNames(release);
    ReplaceChart(
        release,
        "Helm does not know this release, so a tool such as Argo CD renders the chart. There, "
        "replace NVIDIA's chart by ndp's and the values by these, and keep the release's name.");
  }

  void ReplaceChart(const std::string& release, std::string text) {
    KeepNamespace();
    plan_.steps.push_back(
        {.text =
             "See whether NVIDIA's chart is only a part of your own. Then replace only that part "
             "in the next step, or all other objects of your chart are removed."});
    if (!RunningMps().empty()) {
      plan_.steps.push_back(
          {.text = fmt::format("The next step must remove the old MPS pods first. {}", kMpsEnds)});
    }
    if (!plan_.knows_image) text += " Add image.repository.";
    const std::string owner = GitOwnerOf(old_.object());
    text += PruneAdvice(owner);
    RollBackUpgrade({.text = fmt::format(
                         "Restore the old chart and its values where you have replaced them{}.{}",
                         owner.contains("HelmRelease ")
                             ? ", but keep spec.upgrade.chartNameChangeStrategy: InPlaceUpdate"
                             : "",
                         PruneAdvice(owner))});
    plan_.steps.push_back({.text = std::move(text)});
    CheckNewPods(
        "When the change is applied, wait for the new pods, and check that they advertise GPUs.",
        release);
  }

  void CompareOffer() {
    std::map<std::string, std::int64_t> offer;
    for (const doc::Value& node : facts_.nodes) {
      const NodeGpus gpus = NodeGpus::OnlyResources(node);
      for (const auto& [name, counts] : gpus.resources) offer[name] += counts.allocatable;
    }
    std::vector<std::string> amounts;
    for (const auto& [name, count] : offer) {
      if (count > 0) amounts.push_back(fmt::format("{} {}", count, name));
    }
    plan_.steps.push_back(
        {.text = fmt::format("Compare the allocatable GPUs. The cluster now has {}.",
                             amounts.empty() ? "no GPUs" : Join(amounts, ", ")),
         .command = Tool("kubectl ndp", "")});
  }

  void Warn() {
    if (const auto count = old_.object().At("status").At("numberUnavailable").AsInt()) {
      plan_.notes.push_back(
          fmt::format("{} of the old plugin's pods are not ready. If ndp's do not become ready on "
                      "these nodes either, the steps wait for them.",
                      *count));
    }
    CheckCircumstances();
  }
};

}  // namespace

void PlanSteps(const OldPlugin& old, const MigrationFacts& facts, Migration& plan) {
  StepPlanner(old.daemon_set, facts, plan).Plan();
}

}  // namespace ndp::kubectl
