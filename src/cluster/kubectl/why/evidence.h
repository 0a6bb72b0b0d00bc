// What Kubernetes and the device plugin have observed about a pod. These functions never see the
// answer, so a wrong answer cannot hide a fact. Pure, any thread.
#pragma once

#include <string>
#include <vector>

#include "kubectl/why/why.h"

namespace ndp::kubectl {

// The lines below "Evidence:", about containers, GPUs, the scheduler, events and unchecked needs. A
// healthy pod without recent trouble has only the last kind. `facts.pod` is null for a missing pod.
// `with_gpus`: false if the output already lists the pod's devices, as it does for a healthy pod.
std::vector<std::string> EvidenceOf(const PodFacts& facts, bool with_gpus);

// Makes `step` conditional if these lines have an event, which could contradict it.
std::string UnlessEventsExplain(const PodFacts& facts, const std::string& step);

}  // namespace ndp::kubectl
