// The journal is a file in the recorder's memory. Each recorded process appends lines of JSON to
// it, so they outlast a process that hangs or crashes. Only the recorder replaces names, and only
// it writes to a disk. Any thread.
#pragma once

#include <cstdint>
#include <string>

#include "doc/value.h"

namespace ndp::record {

// Where this process sees the node's /proc and /sys, and the driver's files.
struct Roots {
  std::string host, driver;
};

// Has the journal's path, for programs that a recorded process starts.
inline constexpr const char* kJournalVariable = "NDP_RECORDING_JOURNAL";

doc::Value JournalHeader(const Roots& roots);
// From now on this process writes to the journal, if there is one at that path.
void StartJournal(const std::string& path);
void AppendToJournal(const doc::Value& line);
// The same clock in all processes.
std::int64_t JournalMicros();

// The two sources of lines.
void ObserveCalls();
void ObserveFiles(const Roots& roots);
// The path of the driver root in the recording.
std::string RecordedDriverRoot(const Roots& roots);

}  // namespace ndp::record
