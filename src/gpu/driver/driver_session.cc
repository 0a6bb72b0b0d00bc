#include "driver/driver_session.h"

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <utility>

#include "base/duration.h"
#include "base/log.h"
#include "inventory/scan.h"

namespace ndp::driver {
namespace {

using namespace std::chrono_literals;

constexpr const char* kDriverKey = "driver";
constexpr char kIndexPrefix = '#';  // for a GPU whose address is unknown
constexpr const char* kLinksPrefix = "links ";
// A scan does not wait longer for a GPU. A late answer is reported when it comes.
constexpr Duration kScanPatience = 2s;
// With persistence mode off, the driver takes seconds to initialise each GPU, one after the other.
// So the first scan waits as long as answers come.
constexpr Duration kFirstScanPatience = 10s;
// How often and for how long we check whether a session has closed. The wait for events returns
// every 5 s, and then the driver shuts down. No GPU is watched until the next session opens.
constexpr Duration kCloseLook = 50ms;
constexpr Duration kClosePatience = 7s;
// Without persistence mode, the driver may need seconds for each GPU to shut down.
constexpr std::chrono::seconds kReleasePatience = 30s;

Duration RetryDelay(int failures) {
  return std::min<Duration>(500ms * (1 << std::min(failures, 6)), 10s);
}

bool IsStalled(const std::optional<nvml::Reply<nvml::Gpu>>& slot) {
  return slot && !*slot && slot->error().stalled();
}

}  // namespace

DriverSession::DriverSession(Deps deps, Times times, Events events)
    : deps_(std::move(deps)),
      times_(times),
      events_(std::move(events)),
      next_rescan_(deps_.clock.Now() + times.rescan_interval) {}

bool DriverSession::closed() const {
  return sessions_closed() &&
         std::ranges::all_of(uses_, [](const auto& use) { return use.expired(); });
}

bool DriverSession::has_old_session() const {
  const auto open =
      std::ranges::count_if(sessions_, [](const auto& session) { return !session.expired(); });
  return deps_.worker.set_aside(kDriverKey) || open > (driver_ != nullptr ? 1 : 0);
}

std::shared_ptr<const void> DriverSession::CountAsOpen() {
  std::shared_ptr<const void> use = std::make_shared<char>();
  std::erase_if(uses_, [](const auto& each) { return each.expired(); });
  uses_.emplace_back(use);
  return use;
}

bool DriverSession::scanned() const {
  return driver_ != nullptr && scanned_ && std::ranges::all_of(slots_, &Slot::has_value);
}

bool DriverSession::scan_runs() const { return driver_ != nullptr && (scanning_ || !scanned()); }

bool DriverSession::skips_gpu() const { return std::ranges::any_of(slots_, IsStalled); }

void DriverSession::set_times(Times times) {
  times_ = times;
  next_rescan_ = deps_.clock.Now() + times_.rescan_interval;
  Step();
}

void DriverSession::Step() {
  const MonoTime now = deps_.clock.Now();
  // `driver_` is set if the session was resumed before it was closed.
  if (closing_until_ && (driver_ != nullptr || closed() || now >= *closing_until_)) {
    if (driver_ == nullptr && !closed()) {
      log::Warning("the old driver session has not closed; not waiting any longer");
    }
    closing_until_.reset();
    AnswerReleases();
  }
  if (resume_at_ && now >= *resume_at_) {
    log::Info("the time of the release is over");
    Resume();
  }
  if (scan_deadline_ && now >= *scan_deadline_) {
    log::Warning("a GPU is slow to answer; continuing without it");
    Emit();
  }
  if (now >= next_rescan_) {
    next_rescan_ = now + times_.rescan_interval;
    if (driver_ != nullptr) {
      Rescan("interval");
    } else {
      CheckIndices();
    }
  }
  if (driver_ != nullptr && now - last_answer_at_ >= times_.longest_silence) {
    // Calls that hang or fail are reported in other ways. Here, no calls were made.
    if (failures_ == 0) {
      events_.failed(Error(Code::kDeadlineExceeded,
                           "the driver has not answered since " + FormatWallTime(*last_answer_)));
    }
    Refresh("the driver does not answer");
  }
  if (now >= next_open_) Open();
  SetTimer();
}

void DriverSession::SetTimer() {
  const MonoTime now = deps_.clock.Now();
  MonoTime next = next_rescan_;
  if (closing_until_) next = std::min(next, now + kCloseLook);
  if (scan_deadline_) next = std::min(next, *scan_deadline_);
  if (resume_at_) next = std::min(next, *resume_at_);
  if (driver_ != nullptr) {
    next = std::min(next, last_answer_at_ + times_.longest_silence);
  } else if (!opening_ && !stays_closed() && !closing_until_) {
    next = std::min(next, next_open_);
  }
  timer_ = deps_.loop.After(std::max<Duration>(next - now, 1ms), [this] { Step(); });
}

void DriverSession::Open() {
  if (stays_closed() || closing_until_ || opening_ || driver_ != nullptr) return;
  auto opened = std::make_shared<Opened>(ReadFingerprint(deps_.host, deps_.devices, {}));
  opening_ = deps_.worker.Run(kDriverKey, [this, opened, loader = &deps_.loader] {
    opened->driver = loader->Open();
    if (opened->unwanted) opened->driver.reset();
    return [this] { OnOpened(); };
  });
  if (!opening_) {
    return OnFailed(Error(Code::kDeadlineExceeded, "opening the driver does not return"));
  }
  opened_ = std::move(opened);
  open_started_ = deps_.clock.Now();
}

void DriverSession::OnOpened() {
  opening_ = false;
  const std::shared_ptr<Opened> attempt = std::exchange(opened_, nullptr);
  // It has no result if it is unwanted, or has only waited behind a call that hung.
  if (!attempt->driver) return;
  Result<std::shared_ptr<nvml::Driver>> opened = *std::exchange(attempt->driver, std::nullopt);
  if (!opened) {
    if (!stays_closed()) OnFailed(opened.error());
    return;
  }
  std::erase_if(sessions_, [](const auto& session) { return session.expired(); });
  sessions_.push_back((*opened)->lifetime());
  if (stays_closed() || attempt->unwanted) {
    DropOnWorker(*std::move(opened));
    return SetTimer();
  }
  OnAnswer();
  driver_ = *std::move(opened);
  scanned_ = false;
  time_to_open_ = deps_.clock.Now() - open_started_;
  stalled_.clear();
  if (!identified_.empty() && !fingerprint_.SameGpus(attempt->before)) identified_.clear();
  fingerprint_ = ReadFingerprint(deps_.host, deps_.devices, driver_->library());
  // The session may lack a GPU that came while it was opened. The next rescan must see a change.
  fingerprint_.KeepGpusOf(attempt->before);
  if (driver_->library().empty()) {
    log::Info("this system has no NVML; its GPU is used without it");
  } else {
    log::Info("driver session opened", {{"library", driver_->library().string()}});
  }
  Scan();
  SetTimer();
}

void DriverSession::OnFailed(const Error& why) {
  const MonoTime retry = deps_.clock.Now() + RetryDelay(failures_++);
  next_open_ = retry;
  next_rescan_ = std::min(next_rescan_, retry);
  events_.failed(why);
  SetTimer();
}

void DriverSession::OnAnswer() {
  last_answer_at_ = deps_.clock.Now();
  last_answer_ = deps_.clock.Wall();
}

void DriverSession::Rescan(const std::string& why) {
  if (driver_ == nullptr) return Step();
  const auto now = ReadFingerprint(deps_.host, deps_.devices, driver_->library());
  if (const std::string changed = fingerprint_.Difference(now); !changed.empty()) {
    // At once, because a new session takes seconds.
    if (!fingerprint_.SameGpus(now)) events_.indices_invalid();
    return Refresh(changed + " changed");
  }
  log::Debug("rescan", {{"why", why}});
  Scan();
  SetTimer();
}

void DriverSession::OnGateOpened() {
  stalled_.clear();
  std::ranges::replace_if(slots_, IsStalled, std::nullopt);
  // Not at once, because the caller may be handling a scan.
  rescan_timer_ = deps_.loop.After({}, [this] { Rescan("a stalled GPU is asked again"); });
}

void DriverSession::OnDeviceNodes() {
  if (driver_ == nullptr) {
    failures_ = 0;
    next_open_ = {};
    CheckIndices();
  }
  Rescan("device nodes");
}

void DriverSession::CheckIndices() {
  const bool same = fingerprint_.parts.empty() ||
                    fingerprint_.SameGpus(ReadFingerprint(deps_.host, deps_.devices, {}));
  if (!same) events_.indices_invalid();
}

void DriverSession::Refresh(const std::string& why) {
  next_open_ = {};
  if (opens_late()) opened_->unwanted = true;
  if (driver_ != nullptr) {
    log::Info("driver session refreshed", {{"why", why}});
    Close();
  }
  Step();
}

void DriverSession::Close() {
  closing_until_ = deps_.clock.Now() + kClosePatience;
  ++scan_;  // ignore answers of the old session
  oldest_valid_scan_ = scan_;
  scanning_ = false;
  scan_deadline_.reset();
  ++links_round_;
  reading_links_ = false;
  events_.closing();
  driver_->Abandon();
  DropOnWorker(std::move(driver_));
}

void DriverSession::Release(std::optional<Duration> for_time, std::function<void(Status)> done) {
  log::Info("releasing the driver",
            {{"for", for_time ? FormatDuration(*for_time) : "until ndp resume"}});
  releases_.push_back(std::move(done));
  release_time_ = for_time;  // the last request counts
  resume_at_.reset();
  if (!released()) released_since_ = deps_.clock.Wall();
  if (opens_late()) opened_->unwanted = true;
  if (driver_ != nullptr) Close();
  closing_until_ = deps_.clock.Now() + kReleasePatience;
  Step();
}

void DriverSession::StartReleased(WallTime since, std::optional<Duration> left) {
  released_since_ = since;
  if (left) resume_at_ = deps_.clock.Now() + *left;
  Step();
}

void DriverSession::AnswerReleases() {
  Status result;
  if (!released()) {
    result = Error(Code::kInternal, "`ndp resume` has reopened the driver");
  } else if (!closed()) {
    result = Error(Code::kDeadlineExceeded,
                   fmt::format("the driver is still open after {} s, because a call or a change of "
                               "a GPU has not finished. The release remains in effect, and GPUs "
                               "are not watched. `ndp status` shows when the driver is closed",
                               kReleasePatience.count()));
  }
  // Closing takes seconds. The operator's time begins now.
  if (released() && release_time_) resume_at_ = deps_.clock.Now() + *release_time_;
  for (const auto& done : std::exchange(releases_, {})) done(result);
}

void DriverSession::Resume() {
  resume_at_.reset();
  if (!released()) return;
  released_since_.reset();
  next_open_ = {};
  if (closing_until_)
    closing_until_ = std::min(*closing_until_, deps_.clock.Now() + kClosePatience);
  log::Info("driver resumed");
  Step();
}

void DriverSession::Suspend(bool suspended) {
  if (std::exchange(suspended_, suspended) == suspended) return;
  if (driver_ != nullptr) Close();
  next_open_ = {};
  Step();
}

void DriverSession::DropOnWorker(std::shared_ptr<nvml::Driver> driver) {
  if (driver == nullptr) return;
  auto holder = std::make_shared<std::shared_ptr<nvml::Driver>>(std::move(driver));
  const bool queued = deps_.worker.Run(kDriverKey, [holder] {
    holder->reset();
    return [] {};
  });
  if (!queued) undropped_.push_back(std::move(*holder));
}

void DriverSession::Scan() {
  if (scanning_) {
    rescan_wanted_ = true;
    return;
  }
  scanning_ = true;
  scan_started_ = deps_.clock.Now();
  rescan_wanted_ = false;
  const std::uint64_t scan = ++scan_;
  const bool queued = deps_.worker.Run(kDriverKey, [this, scan, driver = driver_] {
    auto count = driver->DeviceCount();
    auto info = driver->Info();
    return [this, scan, count = std::move(count), info = std::move(info)] {
      if (scan == scan_) OnCount(scan, count, info);
    };
  });
  if (!queued) scanning_ = false;  // an earlier call still hangs
}

void DriverSession::OnCount(std::uint64_t scan, const nvml::Reply<unsigned>& count,
                            const nvml::Reply<nvml::DriverInfo>& info) {
  if (!count) {
    scanning_ = false;
    // After this answer the session never works again.
    if (count.error().driver_gone()) Close();
    return OnFailed(count.error().ToError().WithContext("count GPUs"));
  }
  OnAnswer();
  failures_ = 0;
  if (info) info_ = *info;
  if (!slots_.empty() && slots_.size() != *count) {
    stalled_.clear();
    identified_.clear();
    oldest_valid_scan_ = scan;
    events_.indices_invalid();
  }
  slots_.assign(*count, std::nullopt);
  if (!seen_before_) seen_before_ = deps_.last_seen();
  std::vector<nvml::Gpu> candidates = known_;
  // Before its first answer in this process, a stalled GPU is known only from an earlier one.
  if (deps_.gates->any_closed() && known_.size() < *count) {
    const std::vector<inventory::Gpu> seen = LastSeen();
    candidates.assign(seen.begin(), seen.end());
  }
  const std::vector<nvml::Gpu> expected = Matching(std::move(candidates), *count);
  addresses_.assign(*count, "");
  std::ranges::transform(expected, addresses_.begin(), &nvml::Gpu::pci_bus_id);
  for (const auto& [index, gpu] : identified_) addresses_[index] = gpu.pci_bus_id;
  for (unsigned index = 0; index < slots_.size(); ++index) {
    const std::string& pci = addresses_[index];
    const auto refusal = stalled_.contains(index) ? stalled_.at(index) : deps_.gates->Refusal(pci);
    if (refusal) {
      slots_[index] = std::unexpected(*refusal);
      continue;
    }
    const std::string key = pci.empty() ? fmt::format("{}{}", kIndexPrefix, index) : pci;
    const bool queued = deps_.worker.Run(key, [this, scan, index, driver = driver_] {
      auto gpu = driver->ReadGpu(index);
      return [this, scan, index, gpu = std::move(gpu)]() mutable {
        if (gpu) Identify(scan, index, *gpu);
        if (scan == scan_) OnGpu(index, std::move(gpu));
      };
    });
    if (queued) continue;
    // Its call may only wait for another GPU, so it stays as it was. The GpuMonitor decides.
    const int status = pci.empty() ? nvml::kTimeout : nvml::kStalled;
    slots_[index] = std::unexpected(nvml::Failure{status, "scan", "a call does not return"});
  }
  if (std::ranges::all_of(slots_, &Slot::has_value)) return Emit();
  scan_deadline_ = known_.empty() ? FirstScanDeadline() : scan_started_ + kScanPatience;
  SetTimer();
}

MonoTime DriverSession::FirstScanDeadline() const {
  return std::min(deps_.clock.Now() + kFirstScanPatience, scan_started_ + times_.watchdog);
}

// A GPU whose first answer is late counts as missing meanwhile, so it is added here.
std::vector<inventory::Gpu> DriverSession::LastSeen() const {
  std::vector<inventory::Gpu> gpus = deps_.last_seen();
  if (!seen_before_ || gpus.size() >= slots_.size()) return gpus;
  for (const inventory::Gpu& gpu : *seen_before_) {
    const auto is_it = [&](const nvml::Gpu& other) {
      return other.uuid == gpu.uuid || other.pci_bus_id == gpu.pci_bus_id;
    };
    if (std::ranges::none_of(gpus, is_it) && std::ranges::none_of(known_, is_it))
      gpus.push_back(gpu);
  }
  std::ranges::stable_sort(gpus, {}, &inventory::Gpu::index);
  return gpus;
}

void DriverSession::CloseGateOf(unsigned index, const nvml::Failure& failure) {
  if (addresses_[index].empty() && seen_before_) {
    const auto seen = Matching({seen_before_->begin(), seen_before_->end()}, slots_.size());
    if (!seen.empty()) addresses_[index] = seen[index].pci_bus_id;
  }
  if (addresses_[index].empty()) {
    stalled_.emplace(index, failure);
  } else {
    deps_.gates->Close(addresses_[index], failure.call);
  }
}

void DriverSession::Identify(std::uint64_t scan, unsigned index, const nvml::Gpu& gpu) {
  if (scan < oldest_valid_scan_ || gpu.mig_outdated) return;
  const bool has_moved = std::ranges::any_of(identified_, [&](const auto& each) {
    return (each.first == index) != (each.second.uuid == gpu.uuid);
  });
  if (has_moved) identified_.clear();
  identified_[index] = gpu;
}

void DriverSession::OnGpu(unsigned index, nvml::Reply<nvml::Gpu> reply) {
  if (reply && reply->mig_outdated) return Refresh("a MIG device has changed");
  if (!reply && reply.error().stalled()) CloseGateOf(index, reply.error());
  // A new count shows whether the driver has gone during the scan, or only this GPU says so.
  if (!reply && reply.error().driver_gone() && scan_ != repeated_scan_) {
    scanning_ = false;
    scan_deadline_.reset();
    Scan();
    repeated_scan_ = scan_;
    return;
  }
  OnAnswer();
  slots_[index] = std::move(reply);
  // After the deadline, report each late answer.
  if (!scan_deadline_ || std::ranges::all_of(slots_, &Slot::has_value)) return Emit();
  if (known_.empty()) {
    scan_deadline_ = FirstScanDeadline();
    SetTimer();
  }
}

// Which known GPUs are the `count` GPUs of the driver, by index: all, or those that are still on
// the PCI bus. Empty if we cannot tell.
std::vector<nvml::Gpu> DriverSession::Matching(std::vector<nvml::Gpu> known,
                                               std::size_t count) const {
  const auto on_bus = [this](const nvml::Gpu& gpu) {
    return deps_.host.Exists("/sys/bus/pci/devices/" + gpu.pci_bus_id);
  };
  // If none is there, we cannot see the bus.
  if (std::ranges::any_of(known, on_bus)) std::erase_if(known, std::not_fn(on_bus));
  if (known.size() != count) known.clear();
  return known;
}

// The GPUs of the scan, by index. A GPU that has not answered yet stays as it was, and gets the
// index that is left for it, because the driver never changes the order. `guessed`: it has a new
// index.
std::vector<nvml::Reply<nvml::Gpu>> DriverSession::Scanned(bool* guessed) const {
  std::vector<Slot> slots = slots_;
  for (const auto& [index, gpu] : identified_) {
    if (!slots[index]) slots[index] = gpu;
  }
  std::vector<nvml::Gpu> silent = known_;
  std::size_t places = 0;
  for (const Slot& slot : slots) {
    if (!slot || !*slot) {
      ++places;
    } else {
      std::erase_if(silent, [&](const nvml::Gpu& gpu) { return gpu.uuid == (*slot)->uuid; });
    }
  }
  silent = Matching(std::move(silent), places);
  std::vector<nvml::Reply<nvml::Gpu>> gpus;
  auto next = silent.begin();
  for (unsigned index = 0; index < slots_.size(); ++index) {
    const Slot& slot = slots[index];
    if (slot && *slot) {
      gpus.push_back(*slot);
      continue;
    }
    std::optional<nvml::Gpu> before;
    if (next != silent.end()) before = std::move(*next++);
    if (slot) {
      gpus.push_back(*slot);
    } else if (before) {
      *guessed = *guessed || before->index != index;
      before->index = index;
      gpus.emplace_back(*std::move(before));
    } else {
      gpus.push_back(std::unexpected(nvml::Failure{nvml::kTimeout, "scan", "no answer yet"}));
    }
  }
  return gpus;
}

void DriverSession::Remember(const std::vector<nvml::Reply<nvml::Gpu>>& gpus) {
  for (const auto& gpu : gpus) {
    if (!gpu) continue;
    std::erase_if(known_, [&](const nvml::Gpu& old) { return old.uuid == gpu->uuid; });
    known_.push_back(*gpu);
  }
  std::ranges::stable_sort(known_, {}, &nvml::Gpu::index);
}

void DriverSession::KeepStalledGpus(inventory::MachineState& machine) const {
  if (!skips_gpu()) return;
  const std::vector<inventory::Gpu> last_seen = LastSeen();
  for (unsigned index = 0; index < slots_.size(); ++index) {
    if (!IsStalled(slots_[index])) continue;
    const auto found = std::ranges::find_if(last_seen, [&](const inventory::Gpu& gpu) {
      if (machine.FindUuid(gpu.uuid) != nullptr) return false;
      return addresses_[index].empty() ? deps_.gates->Refusal(gpu.pci_bus_id).has_value()
                                       : gpu.pci_bus_id == addresses_[index];
    });
    if (found == last_seen.end()) continue;
    inventory::Gpu& gpu = machine.gpus.emplace_back(*found);
    gpu.index = index;
    gpu.first_index.reset();
    gpu.mig_setup.reset();  // a layout must not plan with it
    machine.unlisted.erase(gpu.pci_bus_id);
    std::erase_if(machine.unreadable, [&](const auto& each) { return each.index == index; });
  }
  std::ranges::stable_sort(machine.gpus, {}, &inventory::Gpu::index);
}

void DriverSession::Emit() {
  scanned_ = true;
  scan_deadline_.reset();
  scanning_ = false;
  bool guessed = false;
  const inventory::ScanResult scan{.driver = info_, .gpus = Scanned(&guessed)};
  Remember(scan.gpus);
  inventory::MachineState machine =
      inventory::Assemble(deps_.loader.PlatformOf(scan), scan, deps_.host);
  KeepStalledGpus(machine);
  targets_.clear();
  for (const inventory::Gpu& gpu : machine.gpus) targets_.push_back({gpu.uuid, gpu.pci_bus_id});
  const bool again = rescan_wanted_;
  events_.scanned(driver_, std::move(machine));
  if (guessed) events_.indices_invalid();  // until that GPU has answered
  if (driver_ != nullptr && again) Scan();
}

void DriverSession::ReadLinks() {
  if (driver_ == nullptr) return;
  // This can take minutes, and a rescan in the meantime must not start it again.
  if (reading_links_ && link_targets_ == targets_) return;
  reading_links_ = true;
  link_targets_ = targets_;
  links_.assign(link_targets_.size(), {.failed = true});
  for (inventory::GpuLinks& links : links_) links.ancestors.assign(link_targets_.size(), -1);
  ReadNextLinks(++links_round_, 0);
}

void DriverSession::ReadNextLinks(std::uint64_t round, std::size_t at) {
  if (round != links_round_ || driver_ == nullptr) return;
  if (at == link_targets_.size()) {
    reading_links_ = false;
    std::vector<std::string> warnings;
    auto matrix = std::make_shared<const inventory::Links>(
        inventory::BuildLinks(link_targets_, links_, &warnings));
    for (const std::string& warning : warnings) {
      log::Warning("NVLink counts differ", {{"why", warning}});
    }
    events_.links(std::move(matrix));
    return;
  }
  // With a key of its own, so that the GPU's health polls do not wait for minutes.
  const std::string& pci = link_targets_[at].pci_bus_id;
  if (deps_.worker.set_aside(pci)) return ReadNextLinks(round, at + 1);
  auto read = [this, round, at, driver = driver_, targets = link_targets_] {
    auto links = inventory::ReadGpuLinks(*driver, targets, at);
    return [this, round, at, links = std::move(links)]() mutable {
      if (round != links_round_) return;
      links_[at] = std::move(links);
      ReadNextLinks(round, at + 1);
    };
  };
  links_at_ = at;
  if (!deps_.worker.Run(kLinksPrefix + pci, std::move(read))) ReadNextLinks(round, at + 1);
}

void DriverSession::OnSetAside(const std::string& key, bool set_aside) {
  if (key == kDriverKey) {
    // The answer to the call that hangs is dropped, except for a session that it opens.
    opening_ = false;
    scanning_ = false;
    if (set_aside && driver_ == nullptr && !closing_until_ && !stays_closed()) {
      OnFailed(Error(Code::kDeadlineExceeded, "opening the driver does not return"));
    } else if (set_aside && driver_ != nullptr && !scanned_) {
      events_.failed(Error(Code::kDeadlineExceeded, "listing the GPUs does not return"));
    } else if (set_aside && driver_ != nullptr) {
      // The GPUs are known, and they are still polled.
      log::Warning("listing the GPUs does not return; no scans until it does");
    } else if (!set_aside) {
      for (auto& driver : std::exchange(undropped_, {})) DropOnWorker(std::move(driver));
      next_open_ = {};
      if (opened_ != nullptr) OnOpened();
      if (!scanning_) Rescan("a hanging call has returned");
    }
  } else if (!set_aside && key.starts_with(kIndexPrefix)) {
    // Its answer was dropped, and no probe asks an unknown GPU.
    Rescan("a hanging call has returned");
  } else if (set_aside && reading_links_ &&
             key == kLinksPrefix + link_targets_[links_at_].pci_bus_id) {
    ReadNextLinks(links_round_, links_at_ + 1);
  }
}

}  // namespace ndp::driver
