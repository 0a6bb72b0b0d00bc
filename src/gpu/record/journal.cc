#include "record/journal.h"

#include <fcntl.h>
#include <unistd.h>

#include <chrono>
#include <tuple>

#include "doc/json.h"
#include "os/unique_fd.h"

namespace ndp::record {
namespace {

// Never deleted: driver threads use it while the process exits.
const std::string* joined_journal = nullptr;

}  // namespace

doc::Value JournalHeader(const Roots& roots) {
  return doc::MapOf({{"journalOfHost", roots.host}, {"driver", roots.driver}});
}

void StartJournal(const std::string& path) {
  const os::UniqueFd fd(open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY));
  std::string start(16 << 10, '\0');
  if (!fd || pread(fd.get(), start.data(), start.size(), 0) <= 0) return;
  const doc::Value header = doc::ParseJson(start.substr(0, start.find('\n'))).value_or({});
  if (header.Find("journalOfHost") == nullptr) return;
  joined_journal = new std::string(path);
  ObserveCalls();
  ObserveFiles({.host = header.TextAt("journalOfHost"), .driver = header.TextAt("driver")});
}

void AppendToJournal(const doc::Value& line) {
  const std::string text = doc::ToJson(line) + "\n";
  // It is not kept open, because a child process may close all its descriptors.
  const os::UniqueFd fd(open(joined_journal->c_str(), O_WRONLY | O_APPEND | O_CLOEXEC));
  if (fd) std::ignore = write(fd.get(), text.data(), text.size());
}

std::int64_t JournalMicros() {
  return std::chrono::steady_clock::now().time_since_epoch() / std::chrono::microseconds(1);
}

}  // namespace ndp::record
