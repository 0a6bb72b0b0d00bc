// Keeps the node's ResourceSlices as the plugin wants them in dra-slices.json. Loop thread only.
#pragma once

#include <cstddef>
#include <deque>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "agent/election.h"
#include "agent/node_program.h"
#include "agent/plugin_watch.h"
#include "agent/slice_plan.h"
#include "doc/value.h"
#include "kube/api_client.h"
#include "kube/api_task.h"
#include "kube/api_watch.h"
#include "os/file_watch.h"
#include "report/dra_files.h"

namespace ndp::agent {

class SlicePublisher {
 public:
  struct Callbacks {
    std::function<void()> changed;      // drops_taints, published or problem may have changed
    std::function<void()> reconnected;  // the API server may have been restarted
  };
  SlicePublisher(const NodeProgram& program, os::DirectoryWatcher& directories, DevicePool pool,
                 bool drops_taints, PluginLife plugin, Callbacks callbacks);

  // The slices go while the plugin is down: nothing could prepare a claim.
  void SetPluginLife(PluginLife life);
  // For an API server of another version. Forgets what we have learned about the last one.
  void SetDropsTaints(bool drops);

  // A node that was deleted and has registered again has another uid.
  void SetNodeUid(const std::string& uid);

  // As in report::DraCluster.
  bool drops_taints() const { return drops_taints_; }
  bool drops_shares() const { return drops_shares_; }
  const std::string& published() const { return published_; }
  std::string problem() const;

 private:
  // A tree of devices is ten times as large as its JSON, so we keep none between two changes.
  struct Wanted {
    std::vector<std::string> slices;  // the list of devices of each, as JSON
    std::string digest;
  };
  // HashOfDevices of a slice as we sent them, and as the server has stored them. It drops fields of
  // features that are off, and rewrites quantities.
  struct Written {
    std::size_t sent = 0, stored = 0;
  };

  void ReadFile();
  Result<report::DraSlices> ParseFile() const;
  void Publish(kube::ApiClient::Done done);
  void OnList(const doc::Value& present, kube::ApiClient::Done done);
  std::vector<doc::Value> WantedSlices(const doc::Value& present) const;
  void SendAll(std::deque<kube::ApiRequest> requests, std::string digest,
               kube::ApiClient::Done done);
  // Both return whether the slices must be planned again.
  bool OnWritten(const doc::Value& sent, const doc::Value& stored);
  bool LeaveOutInvalid(const doc::Value& sent, const kube::ApiResponse& refusal);

  os::EventLoop& loop_;
  kube::ApiClient api_;  // of its own, so that a taint does not wait for events
  const std::filesystem::path file_;
  const Callbacks callbacks_;
  DevicePool pool_;
  bool drops_taints_;
  bool drops_shares_ = false;
  PluginLife plugin_;
  bool has_listed_ = false;
  std::optional<Wanted> wanted_;            // nullopt while no plugin runs that knows its devices
  std::map<std::string, Written> written_;  // by the name of the slice
  std::vector<doc::Value> invalid_;         // devices that the server has refused
  bool applied_ = false;                    // the server has had wanted_
  std::string published_;
  std::string file_problem_, request_problem_, invalid_problem_;
  os::EventLoop::Handle trim_;
  Election election_;
  kube::ApiTask task_;
  os::FileWatch file_watch_;
  kube::ApiWatch watch_;
};

}  // namespace ndp::agent
