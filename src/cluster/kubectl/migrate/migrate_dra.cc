// ndp waits beside NVIDIA's DRA driver, and takes its claims when it has gone. So the steps install
// ndp first, and turn that driver off only when ndp has found the GPUs of all its nodes.
#include "kubectl/migrate/migrate_dra.h"

#include <fmt/format.h>

#include <algorithm>
#include <set>
#include <string>
#include <utility>

#include "base/text.h"
#include "kube/object.h"
#include "kubectl/fleet.h"
#include "kubectl/migrate/migrate_commands.h"
#include "kubectl/print.h"
#include "kubectl/quotas.h"
#include "report/dra_files.h"
#include "report/dra_rules.h"

namespace ndp::kubectl {
namespace {

// From version 0.6 on, NVIDIA's driver has this class and device for monitors.
constexpr std::string_view kAdminClass = "admin.gpu.nvidia.com", kAdminDevice = "gpu-admin";
// That version also turns these on by default.
constexpr std::string_view kNewerDefaultGates[] = {"MPSSupport", "TimeSlicingSettings",
                                                   "DeviceMetadata"};

struct DriverFeature {
  std::string_view gate, text;
  bool changes_offer = false;
};
constexpr DriverFeature kDriverFeatures[] = {
    {"DynamicMIG",
     "ndp does not create MIG devices on demand. It advertises existing ones, and keeps them when "
     "their claims are released. A reboot removes them, even if they are allocated. Choose a "
     "layout with mig.layout.",
     true},
    {"PassthroughSupport",
     "ndp advertises no vfio devices. Keep NVIDIA's driver on nodes for them.", true},
    {"FabricManagerPartitioning",
     "ndp does not activate partitions of Fabric Manager, and lacks their attributes.", true},
    {"MPSSupport",
     "ndp refuses claims that request MPS. Set sharing.mps for the node instead "
     "(docs/sharing.md)."},
    {"TimeSlicingSettings", "ndp accepts the time slice of a claim, but does not apply it."},
    {"DeviceMetadata", "ndp gives containers no files with the attributes of their devices."},
    {"DRAListTypeAttributes", "ndp publishes no attributes that are lists."}};
// Those that the plan reads itself, and those that concern only ComputeDomains.
constexpr std::string_view kOtherGates[] = {"ConsumableShares",          "NVMLDeviceHealthCheck",
                                            "ComputeDomainCliques",      "IMEXDaemonsWithDNSNames",
                                            "CrashOnNVLinkFabricErrors", "HostManagedIMEXDaemon"};

// Those that the plan reads.
constexpr std::string_view kKnownDriverVariables[] = {"NVIDIA_DRIVER_ROOT",
                                                      "NVIDIA_CDI_HOOK_PATH",
                                                      "CDI_ROOT",
                                                      "FEATURE_GATES",
                                                      "CONSUMABLE_SHARES",
                                                      "KUBELET_REGISTRAR_DIRECTORY_PATH",
                                                      "KUBELET_PLUGINS_DIRECTORY_PATH",
                                                      "ADDITIONAL_XIDS_TO_IGNORE"};
// Those that NVIDIA's chart always sets, and that describe only its pod.
constexpr std::string_view kDriverPodVariables[] = {"NODE_NAME",
                                                    "NAMESPACE",
                                                    "SERVICE_ACCOUNT_NAME",
                                                    "IMAGE_NAME",
                                                    "IMAGE_PULL_SECRETS",
                                                    "IMAGE_PULL_POLICY",
                                                    "NVIDIA_VISIBLE_DEVICES",
                                                    "NVIDIA_MIG_CONFIG_DEVICES"};

// What ndp refuses in a list of configurations; empty if nothing.
std::string RefusedConfig(const doc::Value& configs) {
  for (const report::DraConfig& config : report::ReadConfigs(configs)) {
    if (std::string feature = report::RefusedFeature(config); !feature.empty()) return feature;
  }
  return "";
}

// `spec`: of a claim.
bool RequestsAdminClass(const doc::Value& spec) {
  return std::ranges::any_of(spec.At("devices").At("requests").items(), [](const doc::Value& each) {
    return each.At("exactly").TextAt("deviceClassName") == kAdminClass;
  });
}

bool IsShare(const report::DraResult& result) { return !result.share_id.empty(); }

// A share that ndp would not give: it could not prepare the claim again after a reboot.
bool IsRefusedShare(const report::DraResult& result) {
  return IsShare(result) && !report::ConsumedMemory(result).ok();
}

std::string PathOfObject(const doc::Value& object) {
  const doc::Value& metadata = object.At("metadata");
  const std::string name_space = metadata.TextAt("namespace");
  return (name_space.empty() ? "" : name_space + "/") + metadata.TextAt("name");
}

class TakeoverPlanner : StepCommands {
 public:
  TakeoverPlanner(DaemonSet driver, const MigrationFacts& facts, const DraObjects& objects,
                  Migration& plan)
      : StepCommands(driver, facts, plan), objects_(objects), container_(driver.DraContainer()) {
    for (const doc::Value& node : facts.nodes) {
      if (objects.nodes.contains(PathOfObject(node))) nodes_.push_back(&node);
    }
  }

  void Plan() {
    plan_.from = fmt::format("NVIDIA's DRA driver, the DaemonSet {}", PathOfObject(old_.object()));
    plan_.values.Set("api", "dra");
    Directories();
    Placement();
    OtherSettings();
    Features();
    CheckNodes();
    CheckClaims();
    CheckAdminClass();
    CheckQuotas();
    Neighbours();
    Steps();
    CheckCircumstances();
    plan_.notes.push_back(
        fmt::format("Keep {} on the nodes while existing pods run: their containers need the hook "
                    "program in it to restart.",
                    StateDirectory()));
    if (plan_.values.Find("cdi") != nullptr) return;
    plan_.notes.emplace_back(
        "ndp includes no hook program. On nodes without NVIDIA's container toolkit, new containers "
        "get the driver as mounts (docs/reference/cdi.md), and no memory limit is enforced.");
  }

 private:
  std::string Variable(std::string_view name, std::string_view otherwise = "") const {
    const std::string value = kube::ItemWith(container_.At("env"), "name", name).TextAt("value");
    return value.empty() ? std::string(otherwise) : value;
  }
  bool HasGate(std::string_view gate) const {
    return ("," + Variable("FEATURE_GATES")).contains(fmt::format(",{}=true", gate));
  }
  // FEATURE_GATES omits the defaults of the driver's version, so its objects have to show them.
  bool IsOnByDefault(std::string_view gate) const {
    if (gate == "FabricManagerPartitioning") return objects_.has_fabric_partitions;
    return std::ranges::count(kNewerDefaultGates, gate) > 0 &&
           std::ranges::count(objects_.classes, kAdminClass, PathOfObject) > 0 &&
           !Variable("FEATURE_GATES").contains(fmt::format("{}=false", gate));
  }
  std::string SharesMode() const {
    return HasGate("ConsumableShares") ? Variable("CONSUMABLE_SHARES") : "";
  }
  std::string KubeletDirectory(std::string_view variable, std::string_view name) const {
    const std::string path = Variable(variable, fmt::format("/var/lib/kubelet/{}", name));
    const std::string on_node = old_.HostPathOf(container_, path);
    return on_node.empty() ? path : on_node;
  }
  std::string StateDirectory() const {
    return fmt::format("{}/{}", KubeletDirectory("KUBELET_PLUGINS_DIRECTORY_PATH", "plugins"),
                       report::kDraDriver);
  }
  bool IsOfOperator() const {
    return !kube::ItemWith(old_.metadata().At("ownerReferences"), "kind", "GPUCluster").is_null();
  }
  void SetDra(std::string_view key, bool value = true) {
    if (plan_.values.Find("dra") == nullptr) plan_.values.Set("dra", doc::Value::Map());
    plan_.values.Find("dra")->Set(key, value);
  }
  void Problem(std::string_view text, const std::vector<std::string>& names) {
    if (!names.empty()) plan_.problems.push_back(fmt::format("{}: {}.", text, FirstOf(names)));
  }

  void Directories() {
    const std::string root =
        Variable("NVIDIA_DRIVER_ROOT", old_.HostPathOf(container_, "/driver-root"));
    if (!root.empty()) plan_.values.Set("nvidiaDriverRoot", root);
    doc::Value cdi_values = doc::Value::Map();
    if (const std::string hook = Variable("NVIDIA_CDI_HOOK_PATH"); !hook.empty())
      cdi_values.Set("nvidiaHookPath", hook);
    const std::string registry =
        KubeletDirectory("KUBELET_REGISTRAR_DIRECTORY_PATH", "plugins_registry");
    const std::string kubelet = registry.substr(0, registry.rfind('/'));
    if (kubelet != "/var/lib/kubelet") plan_.values.Set("kubeletDir", kubelet);
    const std::string cdi = old_.HostPathOf(container_, Variable("CDI_ROOT", "/etc/cdi"));
    // ndp finds the claims of running pods by their CDI files.
    if (!cdi.empty() && cdi != "/var/run/cdi" && cdi != "/run/cdi") cdi_values.Set("specDir", cdi);
    if (!cdi_values.entries().empty()) plan_.values.Set("cdi", std::move(cdi_values));
  }

  void Placement() {
    CopyPlacement(old_.pod(), plan_.values);
    plan_.values.Set("priorityClassName", old_.pod().TextAt("priorityClassName"));
    if (const doc::Value& secrets = old_.pod().At("imagePullSecrets"); !secrets.items().empty())
      plan_.values.Set("imagePullSecrets", secrets);
    // Its pods wait for a driver on nodes without one.
    if (std::cmp_greater(old_.wanted_pods(), nodes_.size()))
      plan_.values.Set("failOnInitError", false);
  }

  void OtherSettings() {
    CopyPodDetails(old_, container_, plan_);
    if (const std::string xids = Variable("ADDITIONAL_XIDS_TO_IGNORE"); !xids.empty()) {
      plan_.values.Set("devicePlugin", doc::Value::Map())
          .Set("env", doc::Value::Map())
          .Set("DP_DISABLE_HEALTHCHECKS", xids);
    }
    std::vector<std::string> left_out;
    for (const doc::Value& variable : container_.At("env").items()) {
      const std::string name = variable.TextAt("name");
      if (std::ranges::count(kKnownDriverVariables, name) > 0) {
        if (variable.Find("valueFrom") == nullptr) continue;
        plan_.problems.push_back(
            fmt::format("{} gets its value only when the pod starts. Add it to the values.", name));
      } else if (std::ranges::count(kDriverPodVariables, name) == 0 &&
                 (!variable.TextAt("value").empty() || variable.Find("valueFrom") != nullptr)) {
        left_out.push_back(name);
      }
    }
    if (!container_.At("envFrom").items().empty()) {
      plan_.problems.emplace_back(
          "NVIDIA's driver takes environment variables from envFrom. Add those that ndp needs to "
          "the values.");
    }
    if (!left_out.empty()) {
      plan_.notes.push_back(fmt::format(
          "These environment variables are omitted, because ndp does not read them: {}.",
          Join(left_out, ", ")));
    }
    plan_.notes.emplace_back(
        "The service account, security contexts, probes, metrics, network policy and webhook of "
        "NVIDIA's chart are not carried over. ndp has its own metrics (docs/monitoring.md), and "
        "refuses a wrong claim when its pod starts.");
    if (plan_.values.Find("failOnInitError") == nullptr) {
      plan_.notes.emplace_back(
          "On a node without a working GPU driver, NVIDIA's pod waits, and ndp's restarts until "
          "there is one. With failOnInitError: false it waits too.");
    }
    if (!HasGate("NVMLDeviceHealthCheck")) {
      plan_.notes.emplace_back(
          "ndp keeps new pods off a faulty GPU, which NVIDIA's driver does only with "
          "NVMLDeviceHealthCheck.");
    }
  }

  // The chart has one for each usual profile. Only those that have devices can open a gap.
  void AddMigClasses(GpuClasses& classes) const {
    for (std::string profile : objects_.mig_profiles) {
      std::ranges::replace(profile, '+', '.');
      classes[fmt::format("mig-{}.ndp.nvidia.com", profile)] = "nvidia.com/mig-" + profile;
    }
  }

  // With the classes that the chart will make for these values.
  void CheckQuotas() {
    const auto is_new = [](const doc::Value* node) {
      return report::IsKubernetesAtLeast(node->At("status").At("nodeInfo").TextAt("kubeletVersion"),
                                         36);
    };
    GpuClasses classes = {{std::string(kGpuClass), ""},
                          {std::string(kMigClass), ""},
                          {std::string(kMemoryClass), ""}};
    if (std::ranges::all_of(nodes_, is_new)) {
      classes[std::string(kGpuClass)] = "nvidia.com/gpu";
      classes["gpu.ndp.nvidia.com"] = "";
    } else if (std::ranges::any_of(nodes_, is_new)) {
      classes["gpu.ndp.nvidia.com"] = "nvidia.com/gpu";
      // Under `helm template`, the chart cannot see the old kubelets.
      SetDra("oneGpuClass", false);
      plan_.notes.emplace_back(
          "With dra.oneGpuClass: false, quotas count claims and pods that request nvidia.com/gpu "
          "separately. Remove that value when all kubelets are 1.36 or later.");
    }
    if (std::ranges::any_of(nodes_, is_new)) AddMigClasses(classes);
    for (const std::string& gap : QuotaGaps(objects_.quotas, classes))
      plan_.problems.push_back(gap + ".");
  }

  void Features() {
    for (const DriverFeature& each : kDriverFeatures) {
      if (!HasGate(each.gate) && !IsOnByDefault(each.gate)) continue;
      (each.changes_offer ? plan_.problems : plan_.notes)
          .push_back(fmt::format("{} is on. {}", each.gate, each.text));
    }
    const std::string gates = Variable("FEATURE_GATES");
    for (const std::string_view setting : Split(gates, ',')) {
      const std::string_view gate = setting.substr(0, setting.find('='));
      if (HasGate(gate) && std::ranges::count(kOtherGates, gate) == 0 &&
          std::ranges::count(kDriverFeatures, gate, &DriverFeature::gate) == 0) {
        plan_.notes.push_back(fmt::format("{} is on. ndp does not know this feature.", gate));
      }
    }
    const std::string shares = SharesMode();
    if (shares == "memory") {
      SetDra("memoryShares");
      plan_.notes.emplace_back(
          "ndp enforces the memory that a claim requests, and NVIDIA's driver does not. ndp gives "
          "a MIG device to only one claim.");
    } else if (!shares.empty() && shares != "disabled") {
      plan_.problems.push_back(fmt::format(
          "consumableShares is {}, and ndp has no capacity named shares. Use time-slicing "
          "(docs/sharing.md) or dra.memoryShares, and change the claims that request shares.",
          shares));
    }
  }

  void CheckNodes() {
    std::vector<std::string> too_old, only_claims, both;
    for (const doc::Value* node : nodes_) {
      const std::string version = node->At("status").At("nodeInfo").TextAt("kubeletVersion");
      if (!report::KubeletServesClaims(version)) {
        too_old.push_back(PathOfObject(*node));
      } else if (!report::ServesPlainPods(version)) {
        only_claims.push_back(PathOfObject(*node));
      }
      if (NodeGpus::OnlyResources(*node).allocatable() > 0) both.push_back(PathOfObject(*node));
    }
    Problem("ndp needs kubelet 1.34.2 or later for DRA. Upgrade", too_old);
    Problem("ndp allocates no GPUs while a device plugin runs. Remove that plugin from", both);
    if (nodes_.empty()) {
      plan_.problems.emplace_back(
          "NVIDIA's driver has published no ResourceSlice, so the steps cannot check ndp's nodes.");
    }
    if (only_claims.empty()) return;
    plan_.notes.push_back(
        fmt::format("Before kubelet 1.36, ndp serves claims, but no pod that requests "
                    "nvidia.com/gpu. This applies to {}.",
                    FirstOf(only_claims)));
  }

  // ndp knows the claims of running pods only from their CDI files, which have just the devices.
  void CheckClaims() {
    std::vector<std::string> refused, admins, shares, kept_shares, later;
    const bool shares_memory = SharesMode() == "memory";
    for (const DraObjects::Claim& claim : objects_.claims) {
      if (!claim.refused_config.empty())
        refused.push_back(fmt::format("{} ({})", claim.name, claim.refused_config));
      if (claim.has_admin_access) admins.push_back(claim.name);
      if (claim.has_share)
        (shares_memory && !claim.has_refused_share ? kept_shares : shares).push_back(claim.name);
    }
    for (const auto* list : {&objects_.templates, &objects_.classes}) {
      for (const doc::Value& each : *list) {
        const doc::Value& spec = each.At("spec");
        const std::string what = RefusedConfig(
            (list == &objects_.classes ? spec : spec.At("spec").At("devices")).At("config"));
        if (!what.empty()) later.push_back(fmt::format("{} ({})", PathOfObject(each), what));
      }
    }
    Problem(
        "Delete the pods of these claims first. ndp cannot prepare them again, and only NVIDIA's "
        "driver can undo what they have changed",
        refused);
    Problem("ndp refuses new claims from these templates and classes", later);
    Problem(
        "Delete the pods of these claims with adminAccess first, and recreate them afterwards. ndp "
        "would treat them as ordinary holders of their GPUs",
        admins);
    Problem(
        "Delete the pods of these claims for shares first. ndp shares only the memory of whole "
        "GPUs, and cannot prepare them again",
        shares);
    if (!kept_shares.empty()) {
      plan_.notes.push_back(
          fmt::format("Until a reboot, the pods of these claims get no memory limit, and their "
                      "GPUs get no new claim until these pods have terminated: {}.",
                      FirstOf(kept_shares)));
    }
    if (admins.empty()) {
      plan_.notes.emplace_back(
          "NVIDIA's driver always accepts claims with adminAccess, as monitors have them. ndp does "
          "so only with dra.adminAccess: true.");
    } else {
      SetDra("adminAccess");
    }
  }

  void CheckAdminClass() {
    std::vector<std::string> users;
    for (const DraObjects::Claim& claim : objects_.claims) {
      if (claim.needs_admin_device) users.push_back(claim.name);
    }
    for (const doc::Value& each : objects_.templates) {
      if (RequestsAdminClass(each.At("spec").At("spec"))) users.push_back(PathOfObject(each));
    }
    Problem(fmt::format("The steps delete the class {} and its device, which ndp lacks. Replace "
                        "these claims and templates with the one in docs/dra.md#monitor-all-gpus",
                        kAdminClass),
            users);
  }

  void Neighbours() {
    bool has_operator = false;
    for (const doc::Value& object : facts_.daemon_sets) {
      const DaemonSet each(object);
      has_operator = has_operator || !each.ClusterPolicy().empty();
      if (each.wanted_pods() == 0 || each.IsOfOurChart()) continue;
      if (!each.PluginContainer().is_null()) {
        plan_.notes.push_back(
            fmt::format("The device plugin {0} is not replaced. To replace it too, run kubectl ndp "
                        "migrate --daemonset {0}.",
                        PathOfObject(object)));
      } else if (each.name().contains("gpu-feature-discovery")) {
        plan_.notes.push_back(
            fmt::format("ndp labels its nodes. Remove the DaemonSet {} from them, or the two undo "
                        "each other's labels.",
                        PathOfObject(object)));
      }
    }
    if (IsOfOperator()) {
      plan_.problems.emplace_back(
          "The GPU Operator runs this driver for a GPUCluster, which cannot turn off only its "
          "GPUs, so these steps do not work. To try ndp on single nodes, follow "
          "docs/migrate.md#try-ndp-on-nodes-of-a-gpucluster instead. The nodeSelector below is the "
          "Operator's, and nvidiaDriverRoot is right only if the Operator installs the driver.");
    } else if (has_operator) {
      FollowOperator();
    }
  }

  // The Operator changes this label to end the programs that have the driver open.
  void FollowOperator() {
    constexpr std::string_view kClient = "nvidia.com/gpu.deploy.client";
    const auto is_client = [kClient](const doc::Value* node) {
      return node->At("metadata").At("labels").Find(kClient) != nullptr;
    };
    if (!std::ranges::all_of(nodes_, is_client)) {
      plan_.notes.push_back(
          fmt::format("Not all nodes have the label {}, which the GPU Operator sets from version "
                      "26.7 on. So it "
                      "cannot stop ndp before it changes the driver or MIG: run ndp release first.",
                      kClient));
      return;
    }
    if (plan_.values.Find("nodeSelector") == nullptr)
      plan_.values.Set("nodeSelector", doc::Value::Map());
    plan_.values.Find("nodeSelector")->Set(kClient, "true");
  }

  // The command that turns the GPUs of NVIDIA's release on or off; empty if Helm does not own it.
  std::string SwitchGpus(bool on) const {
    if (!GitOwnerOf(old_.object()).empty()) return "";
    const std::string release = Annotation("meta.helm.sh/release-name");
    // The label has "NAME-VERSION", and both may have dashes.
    const std::string chart = old_.Label("helm.sh/chart"), name = old_.Label(kNameLabel) + "-";
    if (!IsDns1123Subdomain(release) || !chart.starts_with(name)) return "";
    std::string version = chart.substr(name.size());
    std::ranges::replace(version, '_', '+');
    std::string name_space = Annotation("meta.helm.sh/release-namespace");
    if (!IsDns1123Subdomain(name_space)) name_space = old_.name_space();
    // The objects of a subchart look the same, and the upgrade would remove all others.
    return fmt::format(
        "{0} get metadata {1} | grep -xE 'CHART: (dra-driver-nvidia-gpu|nvidia-dra-driver-gpu)' && "
        "{0} upgrade {1} NVIDIAS_CHART --version {2} --reuse-values --set "
        "resources.gpus.enabled={3}",
        Tool("helm", name_space), release, ShellWord(version), on);
  }

  void Steps() {
    const std::string release = FreeReleaseName(), name_space = old_.name_space();
    // Ours for nvidia.com/gpu would win over NVIDIA's, and finds no device of that driver.
    plan_.steps.push_back(
        {.text = "Install ndp without its DeviceClasses. Its pods wait until NVIDIA's driver is "
                 "removed, and are not ready until then.",
         .command = Helm("install", release, name_space) + " --set dra.classes=false"});
    const std::string check = CheckPods(release, "--before-takeover", std::ssize(nodes_));
    const std::string finish =
        fmt::format("{} --reset-values && {}", Helm("upgrade", release, name_space),
                    Rollout(DaemonSetOfRelease(release)));
    constexpr std::string_view kTooFew =
        "If the check finds too few nodes, it says why; try again when ndp's pods run.";
    const std::string_view domains =
        old_.ContainerThatMentions("compute-domain-kubelet-plugin").is_null()
            ? ""
            : " Its ComputeDomains remain in use, so do not uninstall it.";
    const std::string off = SwitchGpus(false);
    if (off.empty()) {
      plan_.steps.push_back(
          {.text = fmt::format("Check that ndp can take over. {}", kTooFew), .command = check});
      const std::string owner = GitOwnerOf(old_.object());
      plan_.steps.push_back(
          {.text =
               fmt::format("In {}, remove the driver's container for GPUs and its DeviceClasses "
                           "for them. In its chart, that is resources.gpus.enabled=false.{}{}",
                           owner.empty() ? "the tool that has installed NVIDIA's driver"
                                         : "the Git source of " + owner,
                           PruneAdvice(owner), domains)});
      // Our chart leaves out a class that still has another owner.
      plan_.steps.push_back(
          {.text =
               "Create ndp's classes as soon as NVIDIA's are deleted: new GPU pods wait for them.",
           .command = fmt::format("{} wait --for=delete --timeout=30m deviceclass gpu.nvidia.com "
                                  "mig.nvidia.com && {}",
                                  Tool("kubectl", ""), finish)});
    } else {
      plan_.steps.push_back(
          {.text = fmt::format(
               "When ndp can take over on all nodes, turn off the GPUs in NVIDIA's release, and "
               "create ndp's classes.{} NVIDIAS_CHART is the chart that you installed it from. {}",
               domains, kTooFew),
           .command = fmt::format("{} && {} && {}", check, off, finish)});
      plan_.notes.emplace_back(
          "Step 2 changes nothing if NVIDIA's chart is only a part of your own. Then set "
          "resources.gpus.enabled=false there, and run the step's last two lines.");
    }
    plan_.steps.push_back(
        {.text = "Check the allocatable GPUs.", .command = Tool("kubectl ndp", "")});

    plan_.way_back = {
        {.text = fmt::format(
             "On each node, delete {}/checkpoint.json. Until a reboot that file lists claims that "
             "ndp has since released, and NVIDIA's driver would refuse their GPUs.",
             StateDirectory())},
        {.text = "Remove ndp with its classes. Running pods keep their GPUs, but cannot terminate "
                 "until the next step.",
         .command = Uninstall(release)},
        {.text = "Enable the GPUs in NVIDIA's driver again.", .command = SwitchGpus(true)}};
  }

  const DraObjects& objects_;
  const doc::Value& container_;
  std::vector<const doc::Value*> nodes_;  // that have slices
};

}  // namespace

void DraObjects::AddSlice(const doc::Value& slice) {
  const doc::Value& spec = slice.At("spec");
  if (spec.TextAt("driver") != report::kDraDriver) return;
  nodes.insert(spec.TextAt("nodeName"));
  for (const doc::Value& device : spec.At("devices").items()) {
    std::string profile = device.At("attributes").At("profile").TextAt("string");
    if (!profile.empty()) mig_profiles.insert(std::move(profile));
    for (const doc::Value::Entry& attribute : device.At("attributes").entries()) {
      constexpr std::string_view kPrefix = "partition";  // and the number of its GPUs
      if (attribute.key.starts_with(kPrefix) && ParseUnsigned(attribute.key.substr(kPrefix.size())))
        has_fabric_partitions = true;
    }
  }
}

void DraObjects::AddClaim(const doc::Value& claim) {
  const doc::Value& devices = claim.At("status").At("allocation").At("devices");
  const std::vector<report::DraResult> results = report::ReadResults(devices.At("results"));
  claims.push_back(
      {.name = PathOfObject(claim),
       .refused_config = RefusedConfig(devices.At("config")),
       .has_admin_access = std::ranges::any_of(results, &report::DraResult::admin_access),
       .has_share = std::ranges::any_of(results, IsShare),
       .has_refused_share = std::ranges::any_of(results, IsRefusedShare),
       .needs_admin_device =
           RequestsAdminClass(claim.At("spec")) ||
           std::ranges::count(results, kAdminDevice, &report::DraResult::device) > 0});
}

Migration PlanTakeover(DaemonSet driver, const MigrationFacts& facts, const DraObjects& objects) {
  Migration plan;
  TakeoverPlanner(driver, facts, objects, plan).Plan();
  return plan;
}

void NoteDraDrivers(const MigrationFacts& facts, Migration& plan) {
  for (const doc::Value& object : facts.daemon_sets) {
    if (DaemonSet(object).DraContainer().is_null()) continue;
    plan.notes.push_back(fmt::format(
        "NVIDIA's DRA driver {0} also advertises GPUs, and is not replaced. Keep the two on "
        "different nodes. To replace it too, run kubectl ndp migrate --daemonset {0}.",
        PathOfObject(object)));
  }
}

}  // namespace ndp::kubectl
