#include "agent/slice_publisher.h"

#include <fmt/format.h>

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/log.h"
#include "doc/json.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "os/memory.h"

namespace ndp::agent {
namespace {

// Each Prepare changes the directory, and that must not cost a read of all devices.
Result<std::string> VersionOfFile(const std::filesystem::path& file) {
  NDP_TRY(const os::FileIdentity identity, os::Identify(file));
  return fmt::format("{} {}", identity.inode, identity.modified_ns);
}

doc::Value DevicesOfSlice(const std::string& json) { return *doc::ParseJson(json); }

}  // namespace

SlicePublisher::SlicePublisher(const NodeProgram& program, os::DirectoryWatcher& directories,
                               DevicePool pool, bool drops_taints, PluginLife plugin,
                               Callbacks callbacks)
    : loop_(program.loop),
      api_(program.api, {.per_second = 10, .burst = 20, .retry = std::chrono::seconds(30)}),
      file_(std::filesystem::absolute(program.settings.cluster.agent_dir) /
            report::DraSlices::kFile),
      callbacks_(std::move(callbacks)),
      pool_(std::move(pool)),
      drops_taints_(drops_taints),
      plugin_(plugin),
      election_(program.loop, program.clock, pool_.writer, std::chrono::seconds(30),
                [this] { task_.Start(); }),
      task_(program.loop, "the node's devices are not published",
            [this](kube::ApiClient::Done done) { Publish(std::move(done)); }),
      file_watch_(
          program.loop, directories, file_,
          [this] {
            ReadFile();
            callbacks_.changed();
          },
          [this] { return VersionOfFile(file_); }),
      watch_(
          api_, SlicesPath(pool_.node_name),
          [this](kube::ApiWatch::Change, const doc::Value&) { task_.Start(); },
          [this](const std::string& error) {
            if (error.empty()) {
              callbacks_.reconnected();
              return task_.RetryNow();
            }
            log::Warning("cannot watch the node's ResourceSlices; trying again",
                         {{"error", error}});
          }) {
  watch_.AfterEachList([this] {
    if (has_listed_) callbacks_.reconnected();
    has_listed_ = true;
    task_.Start();
  });
  ReadFile();
}

void SlicePublisher::SetNodeUid(const std::string& uid) {
  if (std::exchange(pool_.node_uid, uid) == uid) return;
  applied_ = false;
  task_.Start();
}

void SlicePublisher::SetPluginLife(PluginLife life) {
  if (plugin_ == life) return;
  plugin_ = life;
  file_watch_.Update();
  ReadFile();
}

void SlicePublisher::SetDropsTaints(bool drops) {
  drops_taints_ = drops;
  drops_shares_ = false;
  written_.clear();
  invalid_.clear();
  ReadFile();
}

std::string SlicePublisher::problem() const {
  if (!file_problem_.empty()) return file_problem_;
  return request_problem_.empty() ? invalid_problem_ : request_problem_;
}

Result<report::DraSlices> SlicePublisher::ParseFile() const {
  NDP_TRY(const std::string text, os::HostFs().Read(file_.string(), report::kMaxDraFileSize));
  return report::ParseDraFile<report::DraSlices>(text);
}

void SlicePublisher::ReadFile() {
  file_problem_.clear();
  if (plugin_ == PluginLife::kAwaited) return wanted_.reset();
  auto wanted = plugin_ == PluginLife::kDown ? report::DraSlices() : ParseFile();
  if (!wanted.ok() && wanted.error().code() == Code::kNotFound) return wanted_.reset();
  if (!wanted.ok()) {
    file_problem_ = wanted.error().WithContext(report::DraSlices::kFile).message();
    return log::Warning("cannot read what the plugin has written", {{"error", file_problem_}});
  }
  std::erase_if(invalid_, [&wanted](const doc::Value& device) {
    return std::ranges::count(wanted->devices, device) == 0;
  });
  if (invalid_.empty()) invalid_problem_.clear();
  wanted_ = Wanted{.slices = {}, .digest = report::DigestOf(*wanted)};
  if (wanted->wanted) {
    for (const doc::Value& devices : CutIntoSlices(std::move(wanted->devices)))
      wanted_->slices.push_back(doc::ToJson(devices));
  }
  applied_ = false;
  task_.Start();
  task_.RetryNow();
}

void SlicePublisher::Publish(kube::ApiClient::Done done) {
  if (!wanted_) return done({.status = 304});
  kube::ApiClient::Done tell = [this, done = std::move(done)](kube::ApiResponse answer) mutable {
    if (answer.status != 409) request_problem_ = answer.error;
    callbacks_.changed();
    done(std::move(answer));
  };
  api_.Send({.path = SlicesPath(pool_.node_name)},
            [this, tell = std::move(tell)](kube::ApiResponse list) mutable {
              if (!list.ok() || !wanted_) return tell(std::move(list));
              OnList(list.body.At("items"), std::move(tell));
            });
}

std::vector<doc::Value> SlicePublisher::WantedSlices(const doc::Value& present) const {
  if (!wanted_) return {};
  // Devices are left out after the cut, so that no other device moves to another slice.
  std::vector<doc::Value> slices;
  for (std::size_t i = 0; i < wanted_->slices.size(); ++i) {
    slices.push_back(DevicesOfSlice(wanted_->slices[i]));
    std::erase_if(slices[i].items(), [this](const doc::Value& device) {
      return (drops_taints_ && IsBlocked(device)) || std::ranges::count(invalid_, device) > 0;
    });
    const std::string name = SliceName(pool_.node_name, i);
    const auto last = written_.find(name);
    const doc::Value& stored = FindSlice(present, name).At("spec").At("devices");
    if (last != written_.end() && last->second.sent == HashOfDevices(slices[i]) &&
        last->second.stored == HashOfDevices(stored)) {
      slices[i] = stored.items();
    }
  }
  return slices;
}

void SlicePublisher::OnList(const doc::Value& present, kube::ApiClient::Done done) {
  const doc::Value& first = FindSlice(present, SliceName(pool_.node_name, 0));
  const std::string writer = first.At("metadata").At("annotations").TextAt(kWriterAnnotation);
  // The other pod of an upgrade may serve the node. If it does not, the kubelet deletes its slices.
  if (plugin_ == PluginLife::kDown && !writer.empty() && writer != pool_.writer)
    return done({.status = 304});
  DevicePool pool = pool_;
  pool.slices = WantedSlices(present);
  pool.writer = std::max(writer, pool_.writer);
  std::vector<kube::ApiRequest> plan = PlanSlices(std::move(pool), present);
  const std::string digest = wanted_ ? wanted_->digest : "";
  if (plan.empty()) return SendAll({}, digest, std::move(done));

  published_.clear();
  if (writer > pool_.writer) applied_ = false;
  const Election::Move move = election_.Decide(writer, applied_);
  if (move == Election::Move::kWait) return done({.status = 304});
  if (move == Election::Move::kAsk) return api_.Send(ChangeWriter(pool_, present), std::move(done));
  SendAll({std::make_move_iterator(plan.begin()), std::make_move_iterator(plan.end())}, digest,
          std::move(done));
}

void SlicePublisher::SendAll(std::deque<kube::ApiRequest> requests, std::string digest,
                             kube::ApiClient::Done done) {
  if (requests.empty()) {
    applied_ = wanted_ && digest == wanted_->digest;
    trim_ = loop_.After(std::chrono::seconds(5), [] { os::TrimHeap(); });
    published_ = std::move(digest);
    return done({.status = 304});
  }
  const kube::ApiRequest request = requests.front();
  api_.Send(request, [this, requests = std::move(requests), digest = std::move(digest),
                      done = std::move(done)](kube::ApiResponse answer) mutable {
    const doc::Value& sent = requests.front().body;
    if (answer.ok() ? OnWritten(sent, answer.body) : LeaveOutInvalid(sent, answer)) {
      applied_ = false;
      task_.Start();
      return done({.status = 304});
    }
    if (answer.status == 404) answer.status = 409;  // it was deleted in the meantime
    if (!answer.ok()) return done(std::move(answer));
    requests.pop_front();
    SendAll(std::move(requests), std::move(digest), std::move(done));
  });
}

bool SlicePublisher::OnWritten(const doc::Value& sent, const doc::Value& stored) {
  if (sent.Find("spec") == nullptr) return false;  // a deletion
  const std::string name = sent.At("metadata").TextAt("name");
  const doc::Value& ours = sent.At("spec").At("devices");
  const doc::Value& theirs = stored.At("spec").At("devices");
  const Written now{HashOfDevices(ours), HashOfDevices(theirs)};
  log::Info("devices published", {{"slice", name}, {"devices", ours.items().size()}});
  // Sending what the server has stored must not make us forget what it stands for.
  if (Written& last = written_[name]; last.stored != now.sent) last = now;
  // One of several API servers may be older than the one that got the trial.
  if (std::ranges::any_of(ours.items(), IsShared)) {
    drops_shares_ = drops_shares_ || std::ranges::none_of(theirs.items(), IsShared);
  }
  if (drops_taints_ || std::ranges::none_of(ours.items(), IsBlocked)) return false;
  drops_taints_ = std::ranges::none_of(theirs.items(), IsBlocked);
  return drops_taints_;
}

bool SlicePublisher::LeaveOutInvalid(const doc::Value& sent, const kube::ApiResponse& refusal) {
  if (refusal.status != 422 || !wanted_) return false;
  const std::size_t known = invalid_.size();
  const std::vector<doc::Value>& devices = sent.At("spec").At("devices").items();
  std::vector<doc::Value> all;  // as the plugin has written them
  for (std::size_t i = 0; i < wanted_->slices.size(); ++i) {
    if (SliceName(pool_.node_name, i) == sent.At("metadata").TextAt("name"))
      all = DevicesOfSlice(wanted_->slices[i]).items();
  }
  for (std::size_t i = 0; i < devices.size(); ++i) {
    const auto is_about_it = [field = fmt::format("spec.devices[{}]", i)](const doc::Value& cause) {
      return cause.TextAt("field").starts_with(field);
    };
    if (std::ranges::none_of(refusal.body.At("details").At("causes").items(), is_about_it))
      continue;
    for (const doc::Value& device : all) {
      if (device.At("name") != devices[i].At("name") || std::ranges::count(invalid_, device) > 0)
        continue;
      invalid_.push_back(device);
      invalid_problem_ = fmt::format("{} is left out: {}", device.TextAt("name"), refusal.error);
      log::Warning("the API server refuses a device", {{"error", invalid_problem_}});
    }
  }
  return invalid_.size() > known;
}

}  // namespace ndp::agent
