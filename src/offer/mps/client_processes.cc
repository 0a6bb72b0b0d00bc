#include "mps/client_processes.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <optional>

#include "base/text.h"

namespace ndp::mps {
namespace {

constexpr std::string_view kUnknownPod = "unknown";
constexpr std::string_view kMoreClients = "…";

// The UID of a static pod has no hyphens.
bool IsPodUid(std::string_view text) {
  return (text.size() == 32 || text.size() == 36) &&
         text.find_first_not_of("0123456789abcdef-") == std::string_view::npos;
}

// The kubelet calls a pod's cgroup "podUID". With systemd, the UID has underscores. The outermost
// name counts, because a container can name the cgroups below its own.
std::string PodUidIn(std::string_view cgroups) {
  constexpr std::string_view kPod = "pod";
  while (cgroups.contains(kPod)) {
    cgroups.remove_prefix(cgroups.find(kPod) + kPod.size());
    std::string uid(cgroups.substr(0, cgroups.find_first_of("/.:\n")));
    std::ranges::replace(uid, '_', '-');
    if (IsPodUid(uid)) return uid;
  }
  return std::string(kUnknownPod);
}

// " 4711 (pod UID)"
bool IsSafeEntry(std::string_view entry) {
  const auto words = Split(Trim(entry), ' ');
  if (words.size() == 1) return words[0] == kMoreClients;
  if (words.size() != 3 || !ParseUnsigned(words[0]) || words[1] != "(pod") return false;
  const std::string_view uid = words[2].substr(0, words[2].size() - 1);
  return words[2].ends_with(')') && (uid == kUnknownPod || IsPodUid(uid));
}

// Not set if the process has exited.
std::optional<std::string> StartTimeOf(const std::string& pid, const os::HostFs& proc) {
  // Of the fields after the name, which can contain anything. See proc_pid_stat(5).
  constexpr std::size_t kState = 0, kThreads = 17, kStartTime = 19;
  const std::string stat = proc.Read("/" + pid + "/stat").value_or("");
  const auto fields = Split(Trim(std::string_view(stat).substr(stat.rfind(')') + 1)), ' ');
  if (fields.size() <= kStartTime) return std::nullopt;
  // A process whose first thread has exited looks like a zombie while its other threads run.
  if (fields[kState] == "Z" && fields[kThreads] == "1") return std::nullopt;
  return std::string(fields[kStartTime]);
}

}  // namespace

std::string DescribeClients(std::span<const std::string> pids, const os::HostFs& proc) {
  constexpr std::size_t kMaxShown = 5;
  std::vector<std::string> texts;
  for (const std::string& pid : pids.first(std::min(pids.size(), kMaxShown))) {
    const std::string cgroups = proc.Read("/" + pid + "/cgroup").value_or("");
    texts.push_back(fmt::format("{} (pod {})", pid, PodUidIn(cgroups)));
  }
  if (pids.size() > kMaxShown) texts.emplace_back(kMoreClients);
  return fmt::format("{} client{}{}{}", pids.size(), pids.size() == 1 ? "" : "s",
                     pids.empty() ? "" : ": ", fmt::join(texts, ", "));
}

std::string WithoutUnsafeClients(std::string_view message) {
  // Every release has written the colon. Without it, the text can be the reason of a fence.
  for (std::size_t colon = 0; (colon = message.find(':', colon)) != message.npos; ++colon) {
    const std::string_view head = message.substr(0, colon);
    const auto words = Split(head, ' ');
    const bool counts_clients = words.size() > 1 && ParseUnsigned(words[words.size() - 2]) &&
                                (words.back() == "client" || words.back() == "clients");
    if (!counts_clients) continue;
    const bool is_safe = std::ranges::all_of(Split(message.substr(colon + 1), ','), IsSafeEntry);
    return std::string(is_safe ? message : head);
  }
  return std::string(message);
}

void ConnectedClients::Add(const std::string& pid) {
  std::erase_if(processes_,
                [&](const Process& each) { return each.pid == pid || HasExited(each); });
  if (auto start_time = StartTimeOf(pid, proc_)) {
    processes_.insert(processes_.begin(), {pid, *std::move(start_time)});
  }
}

std::vector<std::string> ConnectedClients::Running() const {
  std::vector<std::string> pids;
  for (const Process& process : processes_) {
    if (!HasExited(process)) pids.push_back(process.pid);
  }
  return pids;
}

bool ConnectedClients::HasExited(const Process& process) const {
  return StartTimeOf(process.pid, proc_) != process.start_time;
}

}  // namespace ndp::mps
