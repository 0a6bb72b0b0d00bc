// What the plugin and the agent both know about MIG layouts.
#pragma once

namespace ndp::report {

// NVIDIA's labels of a node.
inline constexpr char kMigConfigLabel[] = "nvidia.com/mig.config";
inline constexpr char kMigManagerLabel[] = "nvidia.com/gpu.deploy.mig-manager";
inline constexpr char kMigStateLabel[] = "nvidia.com/mig.config.state";

// In --agent-dir, with the first two: {"version": 1, "labels": {…}}.
inline constexpr char kMigLabelsFile[] = "mig.json";

// Values of the state label.
inline constexpr char kMigPending[] = "pending";
inline constexpr char kMigSuccess[] = "success";
inline constexpr char kMigFailed[] = "failed";

}  // namespace ndp::report
