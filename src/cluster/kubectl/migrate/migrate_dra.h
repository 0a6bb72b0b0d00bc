// `kubectl ndp migrate` from NVIDIA's DRA driver. Pure.
#pragma once

#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "doc/value.h"
#include "kubectl/migrate/migrate.h"

namespace ndp::kubectl {

// Of the whole cluster. It has too many slices and claims to keep them.
struct DraObjects {
  struct Claim {
    std::string name;
    std::string refused_config;  // what ndp refuses; empty if nothing
    bool has_admin_access = false, has_share = false, has_refused_share = false;
    bool needs_admin_device = false;
  };
  void AddSlice(const doc::Value& slice);
  void AddClaim(const doc::Value& claim);

  std::set<std::string> nodes, mig_profiles;  // in the slices of NVIDIA's driver
  bool has_fabric_partitions = false;         // likewise
  std::vector<Claim> claims;
  std::vector<doc::Value> classes, templates, quotas;
};

// What PlanTakeover reads of each of them, as Query::fields.
inline constexpr std::string_view kTakeoverFields =
    "{metadata: {name, namespace}, spec: {driver, nodeName, config, "
    "devices: {attributes: {profile, 'partition*'}, requests: {exactly: {deviceClassName}}}, "
    "spec: {devices}}, status: {allocation: {devices}}}";

Migration PlanTakeover(DaemonSet driver, const MigrationFacts& facts, const DraObjects& objects);

// For a plan that replaces a device plugin: what becomes of NVIDIA's DRA driver.
void NoteDraDrivers(const MigrationFacts& facts, Migration& plan);

}  // namespace ndp::kubectl
