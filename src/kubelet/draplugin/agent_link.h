// The plugin's side of the files in report/dra_files.h. Without --agent-dir it does nothing. Loop
// thread only.
#pragma once

#include <filesystem>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "base/result.h"
#include "dra/state.h"
#include "os/file.h"
#include "os/part_context.h"
#include "report/dra_files.h"

namespace ndp::draplugin {

// The agent can write into the directory. So this follows no link, and limits the size.
Result<std::string> ReadAgentFile(const std::filesystem::path& file);

class AgentLink {
 public:
  explicit AgentLink(os::PartContext context) : context_(std::move(context)) {}
  AgentLink(const AgentLink&) = delete;
  AgentLink& operator=(const AgentLink&) = delete;

  void Start(const std::string& directory);
  // Reads the files that have changed.
  void Read();
  // If the file is damaged, the last good one.
  const std::optional<report::DraCluster>& cluster() const { return cluster_; }

  // Returns the id of the question, which Flush writes.
  std::string Ask(const dra::ClaimName& claim);
  // kUnavailable if there is none yet. An answer that is returned closes the question.
  Result<report::DraAnswer> TakeAnswer(const std::string& request);
  void Forget(const std::string& request);
  void Flush();

  // `text`: of report::DraSlices.
  Status Publish(const std::string& text) { return Write(report::DraSlices::kFile, text); }
  Result<os::FileIdentity> IdentifySlices() const {
    return os::Identify(directory_ / report::DraSlices::kFile);
  }

 private:
  Status Write(const char* name, const std::string& text);

  const os::PartContext context_;
  std::filesystem::path directory_;
  std::unique_ptr<os::DirectoryWatch> watch_;
  bool cluster_changed_ = false, answers_changed_ = false;
  std::optional<report::DraCluster> cluster_;
  report::DraAsked asked_;
  std::map<std::string, report::DraAnswer> answers_;  // to open questions
  std::string ask_error_, answers_error_;
};

}  // namespace ndp::draplugin
