#include "os/mount_table.h"

#include <fcntl.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <string>

#include "os/unique_fd.h"

namespace ndp::os {
namespace {

// The fifth field. Empty if the line has fewer.
std::string_view MountPointOf(std::string_view line) {
  for (int field = 0; field < 4; ++field) {
    const std::size_t blank = line.find(' ');
    if (blank == std::string_view::npos) return {};
    line.remove_prefix(blank + 1);
  }
  return line.substr(0, line.find(' '));
}

}  // namespace

void ForEachMount(
    const HostFs& host,
    const std::function<void(std::string_view mount_point, std::string_view line)>& visit) {
  constexpr std::size_t kLongestLine = 4 << 20;
  const UniqueFd fd(open(host.Path("/proc/self/mountinfo").c_str(),
                         O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY));
  std::array<char, 16 << 10> block{};
  std::string text;
  while (fd && text.size() < kLongestLine) {
    const ssize_t size = TEMP_FAILURE_RETRY(read(fd.get(), block.data(), block.size()));
    if (size <= 0) break;
    text.append(block.data(), static_cast<std::size_t>(size));
    std::size_t start = 0;
    for (std::size_t end = text.find('\n'); end != std::string::npos;
         end = text.find('\n', start)) {
      const std::string_view line = std::string_view(text).substr(start, end - start);
      visit(MountPointOf(line), line);
      start = end + 1;
    }
    text.erase(0, start);
  }
  if (!text.empty()) visit(MountPointOf(text), text);
}

}  // namespace ndp::os
