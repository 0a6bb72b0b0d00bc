#include "mps/client_processes.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <vector>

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

}  // namespace ndp::mps
