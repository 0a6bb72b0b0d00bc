// The one socket in plugins_registry by which the kubelet registers us, prepares claims and watches
// their health. Loop thread only: Prepare has to wait for the loop anyway, so gRPC's thread only
// passes each event on.
#pragma once

#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "dra/devices.h"
#include "dra/state.h"
#include "os/part_context.h"
#include "report/node_report.h"

namespace ndp::draplugin {

// NodePrepareResources or NodeUnprepareResources.
struct Call {
  // By UID. After Unprepare, the claim is empty.
  using Outcomes = std::map<std::string, Result<dra::Claim>>;

  bool prepare = false;
  std::vector<dra::ClaimName> claims;
  Duration patience{};  // then answer, so that the reason reaches the kubelet before its deadline
  std::function<void(const Outcomes&)> answer;  // once
};

class Server {
 public:
  Server(os::PartContext context, std::function<void(Call)> on_call);
  ~Server();

  // Opens a socket with a new name, or puts it back if it was deleted.
  // `hidden`: only other instances find it, not the kubelet.
  void Listen(const std::filesystem::path& directory, bool hidden);
  // The kubelet then leaves us. Calls that are under way still get their answers.
  void Close();
  bool listens() const;
  bool is_hidden() const;

  void SetHealth(std::vector<dra::DeviceHealth> devices);
  const report::RegistrationReport& registration() const;
  // Calls back when gRPC's thread has shown that it runs.
  void Ping(std::function<void()> done);
  // Calls back when every call that has arrived has its answer. Streams of health do not count.
  void AwaitAnswers(std::function<void()> done);

 private:
  class Service;
  const std::shared_ptr<Service> service_;
};

}  // namespace ndp::draplugin
