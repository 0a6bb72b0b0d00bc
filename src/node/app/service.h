// What `ndp service` adds to the App: it is the only plugin of the node, follows the settings of
// the plugin's pod, and reports to systemd. Loop thread only.
#pragma once

#include <optional>
#include <string>

#include "app/app.h"
#include "app/handover.h"
#include "app/service_settings.h"
#include "os/file.h"

namespace ndp::app {

class HostService {
 public:
  HostService(os::EventLoop& loop, const config::Inputs& own, const ServicePaths& paths);

  // Tells the pod to give way, and waits until no other plugin runs. False: the program must end.
  Result<bool> TakeNode();
  // Complete after TakeNode.
  const config::Inputs& inputs() const { return settings_.inputs(); }
  // Runs the loop until the app stops.
  Status Run(App& app);

 private:
  Status Lock();
  // Tells systemd what the app still waits for. True: nothing.
  bool ReportStart(const App& app);
  void Check(App& app);

  os::EventLoop& loop_;
  const ServicePaths paths_;
  ServiceSettings settings_;
  std::optional<os::FileLock> lock_;
  std::string status_;  // as systemd has it
};

}  // namespace ndp::app
