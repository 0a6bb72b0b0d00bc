// Whether a node is at its pod limit. Pure, any thread.
#pragma once

#include <cstdint>
#include <optional>

#include "doc/value.h"

namespace ndp::agent {

// Of a Node's status. Not set before Kubernetes 1.34, whose kubelets also count terminated pods.
std::optional<std::int64_t> PodLimitOf(const doc::Value& status);

// `pods` is not set until the plugin has counted them. Until then, the node stays as it `was_full`.
bool IsFull(std::optional<std::int64_t> limit, std::optional<std::int64_t> pods, bool was_full);

}  // namespace ndp::agent
