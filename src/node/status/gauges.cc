#include "status/gauges.h"

#include <map>
#include <utility>
#include <vector>

#include "status/gpu_words.h"
#include "status/state_gauges.h"

namespace ndp::status {

void UpdateGauges(const report::NodeReport& node, metrics::Registry& metrics) {
  using Gauges = std::vector<std::pair<metrics::Labels, double>>;
  Gauges listed;
  Gauges healthy;
  Gauges unhealthy;
  Gauges registered;
  for (const report::ResourceReport& resource : node.resources) {
    const metrics::Labels labels = {{"resource", resource.name}};
    listed.emplace_back(labels, resource.capacity);
    healthy.emplace_back(labels, resource.healthy);
    registered.emplace_back(labels, resource.registration.registered == true ? 1 : 0);
    for (const auto& [reason, count] : resource.unhealthy) {
      unhealthy.push_back(
          {{{"resource", resource.name}, {"reason", reason}}, static_cast<double>(count)});
    }
  }
  metrics.ReplaceGauges("ndp_devices", "Devices on the list of a resource.", listed);
  metrics.ReplaceGauges("ndp_devices_healthy",
                        "Devices on the list of a resource that are Healthy.", healthy);
  metrics.ReplaceGauges("ndp_devices_unhealthy", "Unhealthy devices of a resource, by reason.",
                        unhealthy);
  metrics.ReplaceGauges("ndp_registered",
                        "1 while the kubelet has the resource and reads its list.", registered);

  std::map<metrics::Labels, double> conditions;
  for (const Condition& condition : node.conditions) {
    ++conditions[{{"reason", condition.reason.name()},
                  {"gpu", condition.target.gpu},
                  {"resource", condition.target.resource},
                  {"blocks", condition.blocks ? "true" : "false"}}];
  }
  metrics.ReplaceGauges(
      "ndp_conditions",
      "What is wrong now, by reason. With blocks=\"true\" devices are Unhealthy because of it.",
      Gauges(conditions.begin(), conditions.end()));

  Gauges pods;
  Gauges claims;
  for (const report::GpuReport& gpu : node.gpus) {
    for (const std::string& claim : gpu.claims) {
      claims.push_back(
          {{{"gpu", gpu.uuid}, {"index", std::to_string(gpu.index)}, {"claim", claim}}, 1.0});
    }
    for (const std::string& pod : gpu.pods) {
      // Prometheus itself sets the label `pod`, to the pod of this program.
      pods.push_back(
          {{{"gpu", gpu.uuid}, {"index", std::to_string(gpu.index)}, {"used_by", pod}}, 1.0});
    }
  }
  metrics.ReplaceGauges("ndp_gpu_pods", "1 for each pod that has a GPU or a part of it.", pods);
  metrics.ReplaceGauges("ndp_gpu_claims", "1 for each claim that has a GPU or a part of it.",
                        claims);
  metrics.ReplaceGauges("ndp_dra", "1 while the node uses Dynamic Resource Allocation.",
                        node.uses_dra ? Gauges{{{}, 1.0}} : Gauges());
  const auto set = [&metrics](const char* name, const char* help, double value) {
    metrics.AddGauge(name, help).Set(value);
  };
  set("ndp_driver_up", "Whether a session with the NVIDIA driver is open.",
      node.driver.open ? 1 : 0);
  set("ndp_driver_released", "Whether `ndp release` keeps the driver closed.",
      node.driver.released_since.empty() ? 0 : 1);
  set("ndp_kernel_log_up", "Whether the kernel log is read.",
      !node.gpus.empty() && node.driver.kernel_log_error.empty() ? 1 : 0);
  const auto answered = ParseWallTime(node.driver.last_answer);
  const double seconds =
      answered ? std::chrono::duration<double>(answered->time_since_epoch()).count() : 0;
  // An observer without access to the driver cannot tell whether the driver answers.
  const Condition* no_driver = node.FindCondition(Reason::kDriverUnavailable);
  const bool is_unknown = node.observer && no_driver != nullptr && !no_driver->blocks;
  metrics.ReplaceGauges("ndp_driver_last_answer_timestamp_seconds",
                        "When the driver last answered, as Unix time; 0 before its first answer.",
                        is_unknown || node.driver.cpu_node ? Gauges() : Gauges{{{}, seconds}});
  set("ndp_gpus", "GPUs that are known, including missing ones.",
      static_cast<double>(AllGpus(node).size() + UnlistedGpus(node).size()));
  UpdateStateGauges(node, metrics);
}

}  // namespace ndp::status
