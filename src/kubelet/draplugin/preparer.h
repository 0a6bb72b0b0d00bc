// Takes the kubelet's calls of Prepare and Unprepare to their answers. Prepare asks the agent what
// the claim has, and is answered by an update. Unprepare needs only the file. Loop thread only.
#pragma once

#include <list>
#include <optional>
#include <string>
#include <vector>

#include "base/metrics.h"
#include "config/settings.h"
#include "dra/devices.h"
#include "draplugin/agent_link.h"
#include "draplugin/claim_checker.h"
#include "draplugin/claim_specs.h"
#include "draplugin/server.h"
#include "holders/claim_store.h"
#include "ledger/ledger.h"
#include "os/part_context.h"
#include "resources/resources.h"

namespace ndp::draplugin {

class Preparer {
 public:
  struct Deps : os::PartContext {
    const config::Settings& settings;
    holders::ClaimStore& store;
    AgentLink& agent;
    ClaimSpecs& specs;
    ClaimChecker& checker;
  };
  explicit Preparer(Deps deps);

  void Take(Call call);

  // Of the present update.
  struct Node {
    const ledger::Ledger& ledger;
    const resources::Resources& offered;
    const Conditions& conditions;
    const dra::DeviceNames& names;
    const Status& takes_claims;  // that are new
  };
  void Update(const Node& node);

 private:
  // One claim of a call.
  struct Wait {
    dra::ClaimName name;
    std::string request;                     // of the question to the agent
    std::optional<dra::Claim> claim;         // once it is known what it has
    std::vector<report::DraResult> results;  // of the agent's answer
    Error why{Code::kUnavailable, "the GPUs are not checked yet"};
  };
  struct Pending {
    Call call;
    MonoTime since;
    std::vector<Wait> waits;
    Call::Outcomes outcomes;
    os::EventLoop::Handle deadline, retry;
  };
  using Step = std::function<Result<dra::Claim>(Wait&)>;

  // Tries each claim that waits. `last`: those that would have to wait more fail.
  void Advance(std::list<Pending>::iterator pending, const Step& step, bool last = false);
  void AdvanceUnprepare(std::list<Pending>::iterator pending);
  void Finish(const Pending& pending);
  Result<dra::Claim> Prepare(Wait& wait, const Node& node, dra::Rivals& rivals);
  Result<dra::Claim> Lookup(Wait& wait);
  Result<dra::Claim> Unprepare(const std::string& uid);

  const Deps deps_;
  std::list<Pending> pending_;
  metrics::Counter& prepared_;
  metrics::Counter& failed_;
  metrics::Histogram& seconds_;
};

}  // namespace ndp::draplugin
