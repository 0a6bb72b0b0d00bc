// Lets only one API hand out GPUs at a time, also among several instances. The flag State::open
// says which one (docs/adr/0019-one-api-at-a-time.md). Holders of the other API are the ledger's
// business. Loop thread only.
#pragma once

#include <filesystem>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "config/settings.h"
#include "dra/api_choice.h"
#include "dra/gate_step.h"
#include "draplugin/duties.h"
#include "holders/claim_store.h"
#include "instances/instances.h"
#include "os/part_context.h"
#include "report/api_change.h"

namespace ndp::apis {

// Whether this process sees the kubelet's plugins_registry.
bool HasRegistry(const config::Settings& settings);

class ApiGate {
 public:
  // As Apis::WithheldFrom, for all devices of our own device plugin.
  using Withheld = std::function<std::optional<MonoTime>(MonoTime blocked)>;

  ApiGate(os::PartContext context, const config::Settings& settings,
          const instances::Instances& instances, const cdi::ContainerRuntime& runtime,
          holders::ClaimStore& store, Withheld withheld);

  // Opens or closes the gate when that is safe. `socket`: the name of our socket for DRA.
  draplugin::Duties Update(const std::optional<report::DraCluster>& cluster,
                           inventory::Platform platform, const std::string& socket);
  // The API that Update would choose with these settings, or the likely one. Changes nothing.
  config::Api ApiWith(const config::Settings& settings,
                      const std::optional<report::DraCluster>& cluster,
                      inventory::Platform platform) const;
  // As of the last Update.
  report::ApiChange Describe() const;

 private:
  dra::ApiChoice Choose(const std::optional<report::DraCluster>& cluster,
                        inventory::Platform platform, bool has_registry, const std::string& socket);
  void Watch();
  // Both return what must happen first; empty if it is done.
  std::string Follow(std::optional<config::Api> chosen);
  std::string SetOpen(bool open);
  // Why we must not give out GPUs beside another program; empty if we may.
  std::string FindRival(const std::string& socket);
  // Whether the time has come. If not, an update follows then.
  bool Reached(MonoTime time);

  const os::PartContext context_;
  const config::Settings& settings_;
  const instances::Instances& instances_;
  const cdi::ContainerRuntime& runtime_;
  holders::ClaimStore& store_;
  const Withheld withheld_;

  const MonoTime started_ = context_.clock.Now();
  dra::GateSteps steps_;
  dra::ApiFacts facts_;  // of the last Update
  std::optional<config::Api> chosen_;
  std::string rival_;
  bool foreign_driver_ = false;  // the rival is a DRA driver
  MonoTime rival_until_;
  std::optional<MonoTime> wake_at_;
  os::EventLoop::Handle timer_;
  std::filesystem::path watched_registry_;
  std::unique_ptr<os::DirectoryWatch> registry_watch_, plugins_watch_;
};

}  // namespace ndp::apis
