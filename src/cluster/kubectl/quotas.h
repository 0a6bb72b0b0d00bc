// The ways around a namespace's GPU quota that DeviceClasses open.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "base/result.h"
#include "doc/value.h"

namespace ndp::kubectl {

class Cluster;

// The ResourceQuotas of all namespaces.
Result<std::vector<doc::Value>> ReadQuotas(Cluster& cluster);

// The resource name that each DeviceClass with GPUs serves, by class; empty if it serves none.
using GpuClasses = std::map<std::string, std::string>;

// A sentence for each set of lines that quotas lack, with its namespaces. Pure.
std::vector<std::string> QuotaGaps(const std::vector<doc::Value>& quotas,
                                   const GpuClasses& classes);

}  // namespace ndp::kubectl
