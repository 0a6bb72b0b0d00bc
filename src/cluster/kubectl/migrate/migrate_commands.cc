#include "kubectl/migrate/migrate_commands.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <utility>

#include "base/text.h"
#include "kube/names.h"

namespace ndp::kubectl {

std::string DaemonSetOfRelease(const std::string& release) {
  return release.contains(kChartName) ? release : fmt::format("{}-{}", release, kChartName);
}

std::string GitOwnerOf(const doc::Value& object) {
  const doc::Value& labels = object.At("metadata").At("labels");
  for (const auto& [group, kind] :
       {std::pair{"helm", "HelmRelease"}, std::pair{"kustomize", "Kustomization"}}) {
    const std::string prefix = fmt::format("{}.toolkit.fluxcd.io/", group);
    if (const std::string name = labels.TextAt(prefix + "name"); !name.empty())
      return fmt::format("Flux's {} {}/{}", kind, labels.TextAt(prefix + "namespace"), name);
  }
  // APPLICATION:GROUP/KIND:NAMESPACE/NAME. A copy in another object does not count.
  const std::string id =
      object.At("metadata").At("annotations").TextAt("argocd.argoproj.io/tracking-id");
  const std::string application = id.ends_with("/" + object.At("metadata").TextAt("name"))
                                      ? id.substr(0, id.find(':'))
                                      : labels.TextAt("argocd.argoproj.io/instance");
  return application.empty() ? "" : "Argo CD's Application " + application;
}

std::string_view PruneAdvice(std::string_view owner) {
  if (owner.contains("HelmRelease ")) return "";
  if (owner.contains("Kustomization "))
    return " Set spec.prune: true, or the old objects are not deleted.";
  return " Sync with pruning, or the old objects are not deleted.";
}

std::string StepCommands::Annotation(std::string_view key) const {
  return old_.metadata().At("annotations").TextAt(key);
}

std::string StepCommands::Tool(std::string_view program, const std::string& name_space) const {
  std::string command(program);
  if (!facts_.kubeconfig.empty()) command += " --kubeconfig=" + ShellWord(facts_.kubeconfig);
  if (!facts_.context.empty()) {
    command +=
        fmt::format(" --{}context={}", program == "helm" ? "kube-" : "", ShellWord(facts_.context));
  }
  return name_space.empty() ? command : command + " -n " + kube::CheckedName(name_space);
}

std::string StepCommands::Helm(std::string_view verb, const std::string& release,
                               const std::string& name_space) const {
  return fmt::format("{} {} {} deploy/chart -f {}{}", Tool("helm", name_space), verb, release,
                     kValuesFile, plan_.knows_image ? "" : " -f build/image.yaml");
}

std::string StepCommands::Rollout(const std::string& daemon_set) const {
  return fmt::format("{} rollout status daemonset/{}", Kubectl(), kube::CheckedName(daemon_set));
}

std::string StepCommands::Uninstall(const std::string& release) const {
  return fmt::format(
      "{0} uninstall {1} --cascade foreground && "
      "{2} delete daemonset {3} {3}-mps --cascade=foreground --ignore-not-found",
      Tool("helm", old_.name_space()), release, Kubectl(), DaemonSetOfRelease(release));
}

std::string StepCommands::FreeReleaseName() const {
  const auto is_taken = [this](const std::string& release) {
    return std::ranges::any_of(facts_.daemon_sets, [&release](const doc::Value& each) {
      return DaemonSet(each).name() == DaemonSetOfRelease(release);
    });
  };
  std::string release(kChartName);
  for (int i = 1; is_taken(release); ++i) release = i == 1 ? "ndp" : fmt::format("ndp{}", i);
  return release;
}

std::string StepCommands::CheckPods(const std::string& release, std::string_view flag,
                                    std::int64_t nodes) const {
  return fmt::format("{} check {} --nodes {}{}{}", Tool("kubectl ndp", old_.name_space()),
                     ShellWord(release), std::max<std::int64_t>(nodes, 1), flag.empty() ? "" : " ",
                     flag);
}

void StepCommands::CheckCircumstances() {
  // Pod Security refuses the pods of a tenant's imitation, but not its DaemonSet.
  if (old_.wanted_pods() > 0 && old_.object().At("status").At("numberReady").AsInt() == 0) {
    plan_.caution = fmt::format(
        "The DaemonSet {}/{} has no ready pod. A tenant can imitate NVIDIA's DaemonSet, so use "
        "these values only if you have installed it.",
        old_.name_space(), old_.name());
    plan_.notes.insert(plan_.notes.begin(), plan_.caution);
  }
  if (old_.name_space() == "default") plan_.values.Set("allowDefaultNamespace", true);
  for (const doc::Value& object : facts_.daemon_sets) {
    if (const DaemonSet each(object); each.IsOfOurChart()) {
      plan_.problems.push_back(
          fmt::format("ndp's chart already runs as the DaemonSet {}/{}. If that is for the same "
                      "nodes, do not install it again: continue with the steps that you saved.",
                      each.name_space(), each.name()));
    }
  }
  // Many charts set this label too, so it does not prove that Argo CD owns the object.
  const doc::Value& applied =
      facts_.cluster_policy.is_null() ? old_.object() : facts_.cluster_policy;
  const std::string instance = applied.At("metadata").At("labels").TextAt(kInstanceLabel);
  if (!instance.empty() && GitOwnerOf(applied).empty() &&
      applied.At("metadata").At("annotations").TextAt("meta.helm.sh/release-name").empty()) {
    plan_.notes.push_back(fmt::format(
        "{} has the label {}={}, by which Argo CD 2 tracks its objects. If you have such an "
        "Application, make the steps' changes to it in Git, or Argo CD undoes them.",
        applied.At("metadata").TextAt("name"), kInstanceLabel, instance));
  }
  if (facts_.other_flags) {
    plan_.problems.emplace_back(
        "The steps do not repeat flags such as --server or --as. Make sure that kubectl and "
        "helm reach the same cluster without them.");
  }
}

}  // namespace ndp::kubectl
