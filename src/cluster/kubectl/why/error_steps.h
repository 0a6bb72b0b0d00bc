// The next steps of known errors that depend on the pod and its node. They can contain the marks
// that known_errors.cc fills in. Pure, any thread.
#pragma once

#include <string>
#include <string_view>

#include "kubectl/why/why.h"

namespace ndp::kubectl {

// False without a report.
bool IsOnPlatform(const PodFacts& facts, std::string_view platform);

std::string StepBesideLostGpu(const PodFacts& facts);
std::string NextStepWithoutRuntime(const PodFacts& facts);
std::string StepWithoutVideo(const PodFacts& facts);
std::string StepForOperatorsRuntime(const PodFacts& facts);
std::string StepForNodesCdiFile(const PodFacts& facts);
std::string StepForTegrasName(const PodFacts& facts);
std::string StepForReadOnlyVolume(const PodFacts& facts, std::string_view hook);
std::string StepForVolumeMounts(const PodFacts& facts);
std::string StepForUserNamespace(const PodFacts& facts);
std::string StepForFailedHook(const PodFacts& facts);
std::string StepForForwardCompatibility(const PodFacts& facts);
std::string StepForLostAccess(const PodFacts& facts);
std::string StepForSystemNotReady(const PodFacts& facts);
std::string StepForNccl(const PodFacts& facts);

}  // namespace ndp::kubectl
