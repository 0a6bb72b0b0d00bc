#include "draplugin/agent_link.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <random>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "os/file.h"
#include "os/unique_fd.h"

namespace ndp::draplugin {
namespace {

template <typename File>
Result<File> ReadFromAgent(const std::filesystem::path& directory) {
  NDP_TRY(const std::string text, ReadAgentFile(directory / File::kFile));
  return report::ParseDraFile<File>(text);
}

}  // namespace

Result<std::string> ReadAgentFile(const std::filesystem::path& file) {
  const os::UniqueFd fd(
      open(file.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY));
  struct stat info{};
  if (!fd || fstat(fd.get(), &info) != 0) return ErrnoError(errno, "open " + file.string());
  if (!S_ISREG(info.st_mode) || std::cmp_greater(info.st_size, report::kMaxDraFileSize)) {
    return Error(Code::kInvalidArgument, fmt::format("{} is not a regular file of at most {} bytes",
                                                     file.string(), report::kMaxDraFileSize));
  }
  std::string text(static_cast<std::size_t>(info.st_size), '\0');
  const ssize_t size = read(fd.get(), text.data(), text.size());
  if (size < 0) return ErrnoError(errno, "read " + file.string());
  text.resize(static_cast<std::size_t>(size));
  return text;
}

void AgentLink::Start(const std::string& directory) {
  if (directory.empty()) return;
  directory_ = directory;
  // The directory outlasts a crash and a reboot. While it has this file, the agent puts back the
  // slices that the kubelet deletes, and a node whose plugin cannot run would go on getting pods.
  std::error_code ignored;
  std::filesystem::remove(directory_ / report::DraSlices::kFile, ignored);
  cluster_changed_ = true;
  watch_ = context_.directories.Watch(
      directory_, [this](os::DirectoryChange change, std::string_view name) {
        const bool cluster = name.empty() || name == report::DraCluster::kFile;
        const bool answers =
            !asked_.claims.empty() && (name.empty() || name == report::DraAnswers::kFile);
        const bool ours_lost = change == os::DirectoryChange::kVanished &&
                               name.starts_with("dra-") && !os::Identify(directory_ / name).ok();
        cluster_changed_ = cluster_changed_ || cluster;
        answers_changed_ = answers_changed_ || answers;
        if (cluster || answers || ours_lost) context_.changed();
      });
}

void AgentLink::Read() {
  if (std::exchange(cluster_changed_, false)) {
    auto read = ReadFromAgent<report::DraCluster>(directory_);
    if (read.ok()) {
      cluster_ = *std::move(read);
    } else if (read.error().code() == Code::kNotFound) {
      cluster_.reset();
    } else {
      log::Warning("ignoring a file of the agent", {{"why", read.error().message()}});
    }
  }
  if (!std::exchange(answers_changed_, false)) return;
  auto read = ReadFromAgent<report::DraAnswers>(directory_);
  answers_error_ =
      read.ok() || read.error().code() == Code::kNotFound ? "" : read.error().message();
  if (!read.ok()) return;
  for (report::DraAnswer& answer : read->answers) {
    if (std::ranges::count(asked_.claims, answer.request, &report::DraQuestion::request) > 0) {
      const std::string request = answer.request;
      answers_[request] = std::move(answer);
    }
  }
}

std::string AgentLink::Ask(const dra::ClaimName& claim) {
  // Random, so that no answer to an earlier process fits.
  std::random_device random;
  std::string request = fmt::format("{:08x}{:08x}", random(), random());
  asked_.claims.push_back({request, claim.claim_namespace, claim.name, claim.uid});
  return request;
}

Result<report::DraAnswer> AgentLink::TakeAnswer(const std::string& request) {
  if (auto answer = answers_.extract(request)) {
    Forget(request);
    return std::move(answer.mapped());
  }
  if (!ask_error_.empty())
    return Error(Code::kUnavailable, "cannot query the agent: " + ask_error_);
  if (!answers_error_.empty()) {
    return Error(Code::kUnavailable, "cannot read the agent's answers: " + OneLine(answers_error_));
  }
  return Error(Code::kUnavailable,
               "the agent has not answered; see its log, and check that it reaches the API server");
}

void AgentLink::Forget(const std::string& request) {
  answers_.erase(request);
  std::erase_if(asked_.claims, [&](const auto& question) { return question.request == request; });
}

void AgentLink::Flush() {
  const Status written = Write(report::DraAsked::kFile, report::DraFileText(asked_));
  ask_error_ = written.ok() ? "" : written.error().message();
}

Status AgentLink::Write(const char* name, const std::string& text) {
  if (directory_.empty()) return Error(Code::kNotFound, "--agent-dir is not set");
  NDP_TRY(os::AtomicWriteFile(directory_ / name, text));
  return {};
}

}  // namespace ndp::draplugin
