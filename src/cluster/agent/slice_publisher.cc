#include "agent/slice_publisher.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "os/host_fs.h"

namespace ndp::agent {

SlicePublisher::SlicePublisher(const NodeProgram& program, os::DirectoryWatcher& directories,
                               DevicePool pool, bool drops_taints, std::function<void()> changed)
    : api_(program.api, {.per_second = 10, .burst = 20, .retry = std::chrono::seconds(30)}),
      file_(std::filesystem::absolute(program.settings.cluster.agent_dir) /
            report::DraSlices::kFile),
      changed_(std::move(changed)),
      pool_(std::move(pool)),
      drops_taints_(drops_taints),
      election_(program.loop, program.clock, pool_.writer, std::chrono::seconds(30),
                [this] { task_.Start(); }),
      task_(program.loop, "the node's devices are not published",
            [this](kube::ApiClient::Done done) { Publish(std::move(done)); }),
      file_watch_(program.loop, directories, file_,
                  [this] {
                    ReadFile();
                    changed_();
                  }),
      watch_(
          api_, SlicesPath(pool_.node_name),
          [this](kube::ApiWatch::Change, const doc::Value&) { task_.Start(); },
          [this](const std::string& error) {
            if (error.empty()) return task_.RetryNow();
            log::Warning("cannot watch the node's ResourceSlices; trying again",
                         {{"error", error}});
          }) {
  watch_.AfterEachList([this] { task_.Start(); });
  ReadFile();
}

void SlicePublisher::SetNodeUid(const std::string& uid) {
  if (std::exchange(pool_.node_uid, uid) == uid) return;
  applied_ = false;
  task_.Start();
}

std::string SlicePublisher::problem() const {
  if (!file_problem_.empty()) return file_problem_;
  return request_problem_.empty() ? invalid_problem_ : request_problem_;
}

void SlicePublisher::ReadFile() {
  file_problem_.clear();
  const auto text = os::HostFs().Read(file_.string(), report::kMaxDraFileSize);
  if (!text.ok() && text.error().code() == Code::kNotFound) return wanted_.reset();
  auto wanted = text.ok() ? report::ParseDraFile<report::DraSlices>(*text) : text.error();
  if (!wanted.ok()) {
    file_problem_ = wanted.error().WithContext(report::DraSlices::kFile).message();
    return log::Warning("cannot read what the plugin has written", {{"error", file_problem_}});
  }
  wanted_ = *std::move(wanted);
  applied_ = false;
  std::erase_if(invalid_, [this](const doc::Value& device) {
    return std::ranges::count(wanted_->devices, device) == 0;
  });
  if (invalid_.empty()) invalid_problem_.clear();
  task_.Start();
  task_.RetryNow();
}

void SlicePublisher::Publish(kube::ApiClient::Done done) {
  if (!wanted_) return done({.status = 304});
  kube::ApiClient::Done tell = [this, done = std::move(done)](kube::ApiResponse answer) mutable {
    if (answer.status != 409) request_problem_ = answer.error;
    changed_();
    done(std::move(answer));
  };
  api_.Send({.path = SlicesPath(pool_.node_name)},
            [this, tell = std::move(tell)](kube::ApiResponse list) mutable {
              if (!list.ok() || !wanted_) return tell(std::move(list));
              OnList(list.body.At("items"), std::move(tell));
            });
}

std::vector<doc::Value> SlicePublisher::WantedSlices(const doc::Value& present) const {
  if (!wanted_ || !wanted_->wanted) return {};
  // Devices are left out after the cut, so that no other device moves to another slice.
  std::vector<doc::Value> slices = CutIntoSlices(wanted_->devices);
  for (std::size_t i = 0; i < slices.size(); ++i) {
    std::erase_if(slices[i].items(), [this](const doc::Value& device) {
      return (drops_taints_ && IsBlocked(device)) || std::ranges::count(invalid_, device) > 0;
    });
    const std::string name = SliceName(pool_.node_name, i);
    const auto last = written_.find(name);
    if (last != written_.end() && AreSameDevices(last->second.sent, slices[i]) &&
        AreSameDevices(last->second.stored, FindSlice(present, name).At("spec").At("devices"))) {
      slices[i] = last->second.stored.items();
    }
  }
  return slices;
}

void SlicePublisher::OnList(const doc::Value& present, kube::ApiClient::Done done) {
  const doc::Value& first = FindSlice(present, SliceName(pool_.node_name, 0));
  const std::string writer = first.At("metadata").At("annotations").TextAt(kWriterAnnotation);
  DevicePool pool = pool_;
  pool.slices = WantedSlices(present);
  pool.writer = std::max(writer, pool_.writer);
  const std::vector<kube::ApiRequest> plan = PlanSlices(pool, present);
  const std::string digest = report::DigestOf(wanted_.value_or(report::DraSlices()));
  if (plan.empty()) return SendAll({}, digest, std::move(done));

  published_.clear();
  if (writer > pool_.writer) applied_ = false;
  const Election::Move move = election_.Decide(writer, applied_);
  if (move == Election::Move::kWait) return done({.status = 304});
  if (move == Election::Move::kAsk) return api_.Send(ChangeWriter(pool_, present), std::move(done));
  SendAll({plan.begin(), plan.end()}, digest, std::move(done));
}

void SlicePublisher::SendAll(std::deque<kube::ApiRequest> requests, std::string digest,
                             kube::ApiClient::Done done) {
  if (requests.empty()) {
    applied_ = wanted_ && digest == report::DigestOf(*wanted_);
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
  const Written now{sent.At("spec").At("devices"), stored.At("spec").At("devices")};
  log::Info("devices published", {{"slice", name}, {"devices", now.sent.items().size()}});
  // Sending what the server has stored must not make us forget what it stands for.
  if (Written& last = written_[name]; !AreSameDevices(last.stored, now.sent)) last = now;
  // One of several API servers may be older than the one that got the trial.
  if (std::ranges::any_of(now.sent.items(), IsShared)) {
    drops_shares_ = drops_shares_ || std::ranges::none_of(now.stored.items(), IsShared);
  }
  if (drops_taints_ || std::ranges::none_of(now.sent.items(), IsBlocked)) return false;
  drops_taints_ = std::ranges::none_of(now.stored.items(), IsBlocked);
  return drops_taints_;
}

bool SlicePublisher::LeaveOutInvalid(const doc::Value& sent, const kube::ApiResponse& refusal) {
  if (refusal.status != 422 || !wanted_) return false;
  const std::size_t known = invalid_.size();
  const std::vector<doc::Value>& devices = sent.At("spec").At("devices").items();
  for (std::size_t i = 0; i < devices.size(); ++i) {
    const auto is_about_it = [field = fmt::format("spec.devices[{}]", i)](const doc::Value& cause) {
      return cause.TextAt("field").starts_with(field);
    };
    if (std::ranges::none_of(refusal.body.At("details").At("causes").items(), is_about_it))
      continue;
    for (const doc::Value& device : wanted_->devices) {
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
