// For the model test: a GPU, and the tools with which the real jobs change it.
#pragma once

#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <filesystem>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "inventory/machine_state.h"
#include "maintenance/gpu_tools.h"
#include "maintenance/mig_placement.h"
#include "testing/mig_gpus.h"
#include "testing/test_machine.h"

namespace ndp::maintenance {

// The slices of the devices of a GPU, ascending. Not set: MIG mode is off.
using GpuShape = std::optional<std::vector<unsigned>>;

enum class ModelFault {
  kNone,
  kXid,         // only an event shows it, and a reset repairs it
  kNeedsReset,  // the GPU cannot be read until then
  kBroken,      // no reset repairs it
};

// It has the plain profiles of an A30.
struct ModelGpu {
  unsigned index = 0;
  std::string uuid;
  bool ampere = false;          // a new mode resets it, and stays over a reboot
  bool hides_profiles = false;  // while MIG mode is off
  nvml::MigMode mode = {};
  GpuInstances instances = {};  // by placement
  ModelFault fault = ModelFault::kNone;
  bool persistence = true;
  bool monitored = false;      // another program has the GPU and its instances open
  bool ignores_reset = false;  // although nvidia-smi succeeds
  bool reads_hang = false;
  bool changes_hang = false;
  int version = 0;  // of the mode and the instances

  static const nvml::MigSetup& Setup() {
    static const nvml::MigSetup setup{{A30Profiles()[0], A30Profiles()[2], A30Profiles()[4]}};
    return setup;
  }
  bool readable() const { return fault != ModelFault::kNeedsReset && !reads_hang; }
  std::string UuidOf(const nvml::GpuInstance& instance) const {
    return fmt::format("MIG-{}-{}g-at-{}", index, instance.placement.size,
                       instance.placement.start);
  }

  std::vector<std::string> MigUuids() const {
    std::vector<std::string> uuids;
    for (const nvml::GpuInstance& each : instances) {
      if (!each.compute_slices.empty()) uuids.push_back(UuidOf(each));
    }
    return uuids;
  }

  bool Has(const GpuShape& shape) const {
    if (mode != nvml::MigMode{shape.has_value(), shape.has_value()}) return false;
    return !shape || std::ranges::is_permutation(instances, *shape, {}, [](const auto& each) {
      return each.compute_slices.empty() ? 0 : each.placement.size;
    });
  }

  // Ids are reused.
  nvml::GpuInstance& Add(nvml::GpuInstance instance) {
    instance.id = 1;
    while (std::ranges::count(instances, instance.id, &nvml::GpuInstance::id) > 0) ++instance.id;
    const auto is_later = [&](const nvml::GpuInstance& each) {
      return each.placement.start > instance.placement.start;
    };
    ++version;
    return *instances.insert(std::ranges::find_if(instances, is_later), instance);
  }

  void Divide(const GpuShape& shape) {
    mode = {shape.has_value(), shape.has_value()};
    unsigned end = 4;
    for (const unsigned slices : shape.value_or(std::vector<unsigned>())) {
      end -= slices;
      Add({0, Setup().profiles[slices / 2].id, {end, slices}, {slices}});
    }
  }

  void Reset() {
    mode.current = mode.pending;
    instances.clear();
    if (fault != ModelFault::kBroken) fault = ModelFault::kNone;
    ++version;
  }

  inventory::Gpu Scan() const {
    inventory::Gpu gpu = TestGpu(index, "A30");
    gpu.memory_bytes = std::uint64_t{24} << 30;
    gpu.compute_capability = {ampere ? 8 : 9, 0};
    gpu.pci_id = 1;
    gpu.mig_mode = mode;
    nvml::MigSetup& setup = *gpu.mig_setup.emplace(nvml::MigSetup{.instances = instances});
    if (mode.current || !hides_profiles) setup.profiles = Setup().profiles;
    for (const nvml::GpuInstance& each : instances) {
      if (each.compute_slices.empty()) continue;
      const unsigned slices = each.placement.size;
      gpu.mig_devices.push_back({each.placement.start, UuidOf(each), each.id});
      gpu.mig.push_back({gpu.mig_devices.back(), fmt::format("{}g.{}gb", slices, 6 * slices)});
    }
    return gpu;
  }
};

// They run a job at once. If the process is killed or a call hangs, no later call has an effect.
class ModelTools final : public GpuTools, public nvml::Driver {
 public:
  // Gets the devices that are about to be destroyed, and whether the whole GPU changes.
  using BeforeChange = std::function<void(const std::vector<std::string>& uuids, bool whole)>;
  ModelTools(const Clock& clock, ModelGpu& gpu, ResetRecord& record, BeforeChange before_change)
      : clock_(clock), gpu_(gpu), record_(record), before_change_(std::move(before_change)) {}

  int effects_until_kill = -1;
  bool open_elsewhere = false;  // by a session of ndp
  bool stopped = false, hung = false;
  bool refused = false;  // the GPU has failed a call
  bool reached = false;  // by a reset
  bool was_reset = false;

  const Clock& clock() const override { return clock_; }
  const std::string& pci_bus_id() const override { return gpu_.uuid; }
  Result<std::shared_ptr<nvml::Driver>> OpenDriver() override {
    return std::shared_ptr<nvml::Driver>(std::shared_ptr<void>(), this);
  }
  Result<ResetRecord> ReadRecord() override { return record_; }
  Status ChangeRecord(const std::function<Status(ResetRecord&)>& change) override {
    if (!GoesOn()) return Stopped().error().ToError();
    ResetRecord changed = record_;
    NDP_TRY(change(changed));
    record_ = std::move(changed);
    return {};
  }
  Result<bool> HasPersistence() override { return gpu_.persistence; }
  Status SetPersistence(bool on) override {
    if (!GoesOn()) return Stopped().error().ToError();
    gpu_.persistence = on;
    return {};
  }
  Status EndIdleMps() override { return {}; }
  Status ResetGpu() override {
    if (!Changes()) return Stopped().error().ToError();
    if (InUse()) return Error(Code::kUnavailable, "in use");
    reached = true;
    // Without a trace, nothing could tell the two apart.
    if (gpu_.ignores_reset && gpu_.readable() && ShowsReset()) return {};
    before_change_(gpu_.MigUuids(), true);
    gpu_.Reset();
    was_reset = true;
    return {};
  }

  nvml::Reply<Identity> Identify(const std::string&) override { return Identity{gpu_.index}; }
  nvml::Reply<nvml::Gpu> ReadGpu(unsigned) override {
    if (!gpu_.readable()) return Refuse(nvml::kResetRequired);
    return gpu_.Scan();
  }
  nvml::Reply<> SetMigMode(const std::string&, bool enabled) override {
    if (!Changes()) return Stopped();
    NDP_CHECK(enabled || gpu_.instances.empty());
    gpu_.mode.pending = enabled;
    ++gpu_.version;
    if (gpu_.mode.current == enabled) return {};
    if (gpu_.ampere && InUse()) return Refuse(nvml::kInUse);
    before_change_({}, true);
    gpu_.mode.current = enabled;
    return {};
  }
  nvml::Reply<> CreateGpuInstance(const std::string&, const nvml::GpuInstance& wanted) override {
    if (!Changes()) return Stopped();
    NDP_CHECK(gpu_.mode.current);
    const auto same =
        std::ranges::find(gpu_.instances, wanted.placement, &nvml::GpuInstance::placement);
    nvml::GpuInstance& instance =
        same != gpu_.instances.end() ? *same : gpu_.Add({0, wanted.profile_id, wanted.placement});
    NDP_CHECK(instance.compute_slices.empty());
    if (!GoesOn()) return Stopped();
    instance.compute_slices = wanted.compute_slices;
    ++gpu_.version;
    return {};
  }
  nvml::Reply<> DestroyGpuInstance(const std::string&, unsigned id) override {
    if (!Changes()) return Stopped();
    const auto instance = std::ranges::find(gpu_.instances, id, &nvml::GpuInstance::id);
    NDP_CHECK(instance != gpu_.instances.end());
    if (!instance->compute_slices.empty()) before_change_({gpu_.UuidOf(*instance)}, false);
    instance->compute_slices.clear();
    ++gpu_.version;
    if (!GoesOn()) return Stopped();
    if (gpu_.monitored) return Refuse(nvml::kInUse);
    gpu_.instances.erase(instance);
    return {};
  }

  // Jobs do not call these.
  nvml::Reply<nvml::DriverInfo> Info() override { return Stopped(); }
  nvml::Reply<unsigned> DeviceCount() override { return Stopped(); }
  nvml::Reply<std::uint64_t> UsedMemory(const std::string&) override { return Stopped(); }
  nvml::Reply<nvml::HealthSample> Sample(const std::string&) override { return Stopped(); }
  nvml::Reply<int> RecoveryAction(const std::string&) override { return Stopped(); }
  nvml::Reply<> SetComputeMode(const std::string&, nvml::ComputeMode) override { return Stopped(); }
  nvml::Reply<int> CommonAncestor(const std::string&, const std::string&) override {
    return Stopped();
  }
  nvml::Reply<std::vector<nvml::NvLink>> ActiveLinks(const std::string&) override {
    return Stopped();
  }
  nvml::Reply<std::unique_ptr<nvml::EventSource>> OpenEvents() override { return Stopped(); }
  const std::filesystem::path& library() const override { return library_; }

 private:
  bool GoesOn() {
    stopped = stopped || effects_until_kill-- == 0;
    return !stopped;
  }
  bool Changes() {
    if (!GoesOn()) return false;
    stopped = hung = gpu_.changes_hang;
    return !stopped;
  }
  bool InUse() const { return gpu_.monitored || gpu_.persistence || open_elsewhere; }
  bool ShowsReset() const {
    return !gpu_.MigUuids().empty() || gpu_.mode.current != gpu_.mode.pending;
  }
  std::unexpected<nvml::Failure> Refuse(int status) {
    refused = true;
    return std::unexpected(nvml::Failure{status, "call", "refused"});
  }
  static std::unexpected<nvml::Failure> Stopped() { return std::unexpected(nvml::Failure()); }

  const Clock& clock_;
  ModelGpu& gpu_;
  ResetRecord& record_;
  const BeforeChange before_change_;
  const std::filesystem::path library_;
};

}  // namespace ndp::maintenance
