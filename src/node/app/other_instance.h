// Asks the node's other instance of ndp for its status, on another thread. It keeps the last answer
// while that instance is silent. Loop thread only.
#pragma once

#include <filesystem>
#include <memory>
#include <utility>

#include "app/verdict.h"
#include "instances/instances.h"
#include "os/part_context.h"
#include "report/node_report.h"

namespace ndp::app {

class OtherInstance {
 public:
  explicit OtherInstance(os::PartContext context) : context_(std::move(context)) {}
  OtherInstance(const OtherInstance&) = delete;
  OtherInstance& operator=(const OtherInstance&) = delete;

  // Forgets the answer if no other plugin runs.
  const OtherPlugin& Look(const instances::Instances& instances);
  const OtherPlugin& last() const { return other_; }
  void Forget();
  // Does nothing while a question is open, or within a second of the last one. An update follows
  // the first answer. `own`: our control socket.
  void Ask(const std::filesystem::path& directory, const std::filesystem::path& own);

 private:
  void OnAnswer(const Result<report::NodeReport>& answer);

  const os::PartContext context_;
  const report::Time started_ = FormatWallTime(context_.clock.Wall());
  OtherPlugin other_;
  std::shared_ptr<char> question_;  // set while one is open; its end drops a late answer
  MonoTime next_question_;
};

}  // namespace ndp::app
