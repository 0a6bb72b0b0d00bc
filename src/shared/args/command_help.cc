#include "args/command_help.h"

namespace ndp::args {

CommandHelp HelpOf(config::Program program) {
  switch (program) {
    case config::Program::kDevicePlugin:
      break;
    case config::Program::kFeatureDiscovery:
      return {"Publishes labels that describe this node's GPUs, for Node Feature Discovery.",
              {{"--oneshot --output-file=", "print the labels, and exit"}}};
    case config::Program::kMpsControlDaemon:
      return {
          "Runs an MPS control daemon for each resource that the configuration shares with MPS. "
          "With the first argument mount-shm, it only mounts their shared memory.",
          {{"--config-file config.yaml", "use the plugin's configuration file"}}};
    case config::Program::kConfigManager:
      return {
          "Links the configuration file that the node's label selects, and signals the plugin when "
          "the label changes.",
          {{"--config-file-srcdir /all --config-file-dst /conf",
            "link /conf to a file in /all; NODE_NAME names the node"}}};
    case config::Program::kAgent:
      return {
          "Publishes the plugin's labels, events, node conditions and ResourceSlices to the API "
          "server. It runs in the plugin's pod.",
          {{"--node-name gpu-7 --agent-dir /run/ndp --label-node",
            "publish the events and labels of the node gpu-7"}}};
    case config::Program::kGpuFinder:
      return {
          "Labels this node nvidia.com/gpu.present=true if it has an NVIDIA GPU. It needs no "
          "driver.",
          {{"--node-name gpu-7", "label the node gpu-7, on which the command runs"}}};
  }
  return {
      "Advertises this node's GPUs to Kubernetes, allocates them to containers, and monitors their "
      "health.",
      {{"--config-file config.yaml --listen-address :9440",
        "use this configuration, and serve the status page and metrics"}}};
}

}  // namespace ndp::args
