// For the model test: a node with GPUs, a kubelet, a scheduler and instances of ndp.
//
// An instance runs the real order of the update, both steps, jobs, resources, device conditions,
// ledger, gate between the APIs and checks of claims. The model stands in for the driver session,
// the health monitor, the stored files and the rest of both APIs. It checks:
//
//   1. No device that a pod or a claim holds is changed, and none that is offered. No change
//      begins without the driver.
//   2. Once the first list is sent, a good GPU that needs no change is offered at every step.
//   3. When the trouble ends, the node reaches the wanted state.
//   4. No report says that something succeeded or failed unless it did.
//   5. No GPU or MIG device, and no part of one, has holders of both APIs, or two claims.
//   6. A device that stays offered as free can be prepared.
#pragma once

#include <chrono>
#include <cstdint>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "dra/gate_step.h"
#include "dra/state.h"
#include "holders/claim_step.h"
#include "maintenance/step.h"
#include "mps/status_files.h"
#include "testing/manual_clock.h"
#include "testing/model/model_gpu.h"

namespace ndp::maintenance {

// The kubelet admits a pod within this time after it has chosen the devices.
inline constexpr std::chrono::seconds kAdmission(10);
// How much time passes first when nothing is under way.
inline constexpr std::chrono::seconds kFirstWait(11);

// A layout, and what the model expects of it. It does not ask the planner.
struct ModelLayout {
  enum class Fits { kAlways, kWithMigStrategy, kOnlyMixed, kNever };
  MigChoice choice;
  Fits fits = Fits::kAlways;
  GpuShape of_first, of_others;  // GPUs
  bool needs_profiles = false;   // to tell whether it fits

  const GpuShape& Of(const ModelGpu& gpu) const { return gpu.index == 0 ? of_first : of_others; }
  bool FitsWith(config::MigStrategy strategy) const;
};
// The first one is no layout.
const std::vector<ModelLayout>& ModelLayouts();

class ModelNode {
 public:
  // The seed decides everything.
  ModelNode(unsigned seed, mps::StatusReader& mps, bool traces);

  void RandomEvent();
  // Does the next thing that is under way. If there is none, time passes.
  void GoOn();
  // Does all that is under way, and lets time pass: each time longer.
  void Wait();
  // Ends all trouble that ndp cannot end, and checks the third invariant.
  void Settle();
  bool HasHangingCall() const;
  unsigned Pick(std::size_t count) { return random_() % count; }

  // The first invariant that was broken; empty if none.
  const std::string& violation() const { return violation_; }
  const std::string& trace() const { return trace_; }
  // How often the situations came up that the test is about.
  const std::map<std::string_view, int>& seen() const { return seen_; }

 private:
  struct Gpu : ModelGpu {
    ModelFault known = ModelFault::kNone;  // to the health monitor
    MonoTime known_since{};
    bool fenced = false;
    bool divided_by_ndp = false;
    int automatic_resets = 0;  // that may have reached it
    std::string really_reset;  // the id of the last reset that did its work
    std::string completed;     // and of the last one that also came to its end
  };
  struct Scan {
    std::shared_ptr<const inventory::MachineState> machine;
    std::vector<int> versions;  // of the GPUs; -1: it could not be read
  };
  struct Listed {
    std::string resource;
    unsigned gpu = 0;
    std::optional<MonoTime> unhealthy_since;
  };
  struct RunningJob {
    Job job;
    bool hung = false;
  };
  struct Instance {
    Instance(std::uint64_t ids, const MigRecord& record, const Clock& clock)
        : state(ids, record), conditions(clock) {}
    State state;
    Conditions conditions;
    std::vector<Condition> reported;  // by the last step
    config::Settings settings;
    const ModelLayout* layout = nullptr;
    bool dirty = true;
    bool has_timer = false;
    std::optional<MonoTime> stop_at;  // after SIGTERM

    bool suspended = false, open = false, closing = false, scanned = false;
    Scan scan;
    std::shared_ptr<const inventory::MachineState> built_for;
    resources::Resources resources;
    ledger::Ledger ledger;
    std::string ledger_of;                              // the trouble and the holders
    std::optional<std::map<std::string, Listed>> list;  // by UUID
    std::vector<RunningJob> jobs;
    std::vector<Reset> restores;

    dra::GateSteps gate;
    bool gate_open = false, gate_waits = false;  // at its last update
    std::optional<config::Api> offers;           // the list; not set while the API changes
    // Until then the kubelet may admit pods from its lists. Not set while it offers to pods.
    std::optional<MonoTime> pods_until = MonoTime();

    holders::ClaimSteps claim_steps;
    std::vector<ledger::ClaimedDevice> claimed;
    std::vector<Condition> stale;  // of the last step for claims
    std::set<std::string> asked;   // open questions to the API server, by UID
    bool asked_kubelet = false;
    std::set<std::string> prepared;              // since the last step
    std::map<std::string, MonoTime> in_the_way;  // stored claims for which a Prepare waits

    // For the checks.
    MonoTime started{};
    bool waits_for_layout = false;  // nothing but ndp itself has delayed its layout
    bool step_refused = false;
    std::set<std::string> changed_lately;  // GPUs of rounds whose end it has not seen
  };
  // A pod of the device plugin, or a claim.
  struct Holder {
    std::string uid, resource, device;
    unsigned gpu = 0;
    bool is_claim = false;
    std::vector<std::string> pods;  // of a claim
    MonoTime arrives{};             // at the node
    bool holds = false;
    // Of a claim.
    bool admin = false, only_init_container = false, lost_by_kubelet = false;
    bool deleted = false;             // by force: only its container is left
    std::optional<MonoTime> ends_at;  // of that container
  };
  enum class ApiServer { kAnswers, kRefuses, kAway };
  struct Parts;

  // model_node.cc: what happens.
  void Configure(Instance* instance);
  void Start();
  void Kill(Instance& instance);
  void Reboot();
  void Advance(Duration time);
  void Notify();
  void GpuEvent(Gpu& gpu);
  void LoadOrUnloadDriver();
  void Command(Instance& instance, Gpu& gpu);
  void Rest();
  bool Work();
  bool Work(Instance& instance);
  Gpu& GpuOf(const std::string& uuid) { return gpus_[static_cast<unsigned>(uuid.back() - '0')]; }
  void Note(std::string_view what, std::string_view detail = "");

  // model_instance.cc: what an instance does.
  void CloseDriver(Instance& instance);
  void ScanGpus(Instance& instance);
  void ReportHealth(Instance& instance) const;
  std::string LedgerInputs() const;
  void Update(Instance& instance);
  Facts Gather(const Instance& instance) const;
  void Carry(Instance& instance, const Actions& actions);
  void Offer(Instance& instance);
  void Run(Instance& instance, RunningJob& running, int effects_until_kill);
  bool HasOldSession(const Instance& instance) const;
  bool ReadsHang() const;

  // model_apis.cc: the kubelet, the scheduler, and the change between their APIs.
  void ApiEvent();
  void Schedule();
  void Arrive();
  bool Prepare(Instance& instance, const Holder& holder);
  // Returns whether it has a timer.
  bool UpdateGate(Instance& instance);
  static void CheckApis(const Instance& instance, const resources::Inputs& in);
  void ChooseSide(Instance& instance);
  bool Overlap(const Holder& one, const std::string& device, unsigned gpu) const;

  // model_claims.cc: how claims end, and what the API server and the kubelet say about them.
  void ClaimEvent();
  void EndHolder(std::string uid);
  void LoseClaimsFile();
  static std::string UuidOf(const dra::ClaimDevice& device);
  dra::Claim ClaimOf(const Holder& holder) const;
  const Holder* FindHolder(const std::string& uid) const;
  holders::ApiReply AskApi(const std::string& uid) const;
  Result<holders::KubeletView> AskKubelet() const;
  std::vector<ledger::ClaimedDevice> ClaimedDevices() const;
  // Returns whether the holders or the conditions have changed.
  bool CheckClaims(Instance& instance, const resources::Inputs& in, bool& has_timer);
  // Whether a stored claim is a reason not to offer the device.
  bool IsDisputed(const Instance& instance, const std::string& device, unsigned gpu) const;
  void CheckFreeDevices(const Instance& instance);

  // model_checks.cc: what must hold.
  void Violate(const std::string& what);
  const ModelLayout* InForce(const Instance& instance) const;
  bool IsInDoubt(const Instance& instance) const;
  bool IsGood(const Instance& instance, const Gpu& gpu) const;
  bool IsOffered(const Instance& instance, const Gpu& gpu) const;
  void CheckStart(const Instance& instance, const Job& job);
  void CheckChange(const Gpu& gpu, const std::vector<std::string>& uuids, bool whole);
  void CheckOffered(const Instance& instance);
  void CheckFirstList(const Instance& instance);
  void CheckLayoutReport(const Instance& instance);
  void CheckResetReport(const Reset& reset, const Status& result);
  bool RepairsItself(const Instance& instance, const Gpu& gpu) const;
  // What is not as it should be in the end; empty if nothing.
  std::string Unsettled(const Instance& instance) const;

  std::minstd_rand random_;
  mps::StatusReader& mps_;
  ManualClock clock_;
  Duration next_wait_;
  std::uint64_t next_id_ = 1;

  const ModelLayout* layout_ = nullptr;
  config::MigStrategy strategy_ = config::MigStrategy::kNone;
  bool pauses_monitors_ = false;
  bool auto_reset_ = false;
  config::Api api_ = config::Api::kDevicePlugin;
  bool changes_api_ = false;
  bool kubelet_knows_gpus_ = false;

  std::vector<Gpu> gpus_;
  bool driver_loaded_ = true;
  std::list<Instance> instances_;  // the oldest first
  std::vector<Holder> holders_;    // the truth, which the stored claims may not show

  bool troubles_claims_ = false;
  ApiServer api_server_ = ApiServer::kAnswers;
  bool impersonates_ = false;  // then the API server refuses for a claim that is gone
  bool kubelet_answers_ = true, sees_record_ = false;
  std::set<std::string> late_unprepares_, from_before_reset_;  // UIDs
  std::map<std::string, Holder> was_prepared_;                 // by UID
  std::string boot_id_ = "boot";

  // The stored files.
  MigRecord record_;
  MigPlaces places_;
  ResetRecords resets_;
  dra::State claims_;
  Scan last_seen_;
  bool released_ = false;
  std::optional<Round> round_file_;
  const Instance* lock_owner_ = nullptr;
  const Gpu* orphan_ = nullptr;  // its nvidia-smi hangs, has outlived ndp, and has the lock

  const ModelLayout* worked_ = nullptr;  // the node must remember it
  const bool traces_;
  std::string trace_, violation_;
  std::map<std::string_view, int> seen_;
};

}  // namespace ndp::maintenance
