// The real plugin in a child process, with all its files in a temporary directory. It does not
// register, and has none of the node's settings.
#pragma once

#include <filesystem>
#include <functional>
#include <optional>
#include <string>

#include "report/node_report.h"
#include "selftest/child.h"
#include "selftest/selftest.h"

namespace ndp::selftest {

class TemporaryPlugin {
 public:
  explicit TemporaryPlugin(const SelftestOptions& options) : options_(options) {}
  // Stops it, and removes the directory.
  ~TemporaryPlugin();
  TemporaryPlugin(const TemporaryPlugin&) = delete;
  TemporaryPlugin& operator=(const TemporaryPlugin&) = delete;

  struct Setup {
    std::string only_gpu = {};     // a UUID; empty: all
    std::string layout = {};       // empty: MIG stays as it is
    std::string mig_configs = {};  // the text of a file with that layout
    bool survey = false;           // it polls often, reads the kernel log and writes CDI files
  };
  // Stops an earlier instance first. The next one finds its stored files.
  Status Start(const Setup& setup);
  // Waits for a change of a GPU that has begun.
  void Stop();

  // The first status for which `done` holds. An error names `what`.
  Result<report::NodeReport> AwaitStatus(const std::function<bool(const report::NodeReport&)>& done,
                                         Duration limit, std::string_view what);
  // Until it has decided what to offer.
  Result<report::NodeReport> AwaitDevices();

  const std::filesystem::path& directory() const { return directory_; }
  std::filesystem::path sockets() const { return directory_ / "plugins"; }

 private:
  Status MakeDirectory();

  const SelftestOptions& options_;
  std::filesystem::path directory_;
  std::optional<ForkedProcess> process_;
  bool may_change_ = false;
};

}  // namespace ndp::selftest
