// A recording of a machine, and its file: one JSON object on each line. docs/dev/internals.md
// describes it. Pure, any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "doc/value.h"
#include "record/arguments.h"

namespace ndp::record {

inline constexpr int kRecordingVersion = 1;
inline constexpr std::size_t kMaxRecordingBytes = 32 << 20;
inline constexpr std::size_t kMaxCalls = 100'000;
inline constexpr std::size_t kMaxFiles = 20'000;
inline constexpr std::size_t kMaxContentBytes = 256 << 10;

struct Call {
  std::string function;
  Texts in, out;
  std::optional<int> status;  // none if the call did not return
  std::int64_t micros = 0;

  bool ChangedTheMachine() const;
  bool operator==(const Call&) const = default;
};

struct NodeFile {
  enum class Kind {
    kDirectory,
    kFile,     // `text` is the content, if ndp has read it and it may be recorded
    kLink,     // the target
    kDevice,   // "major minor mode group", as in dev.list
    kLibrary,  // the SONAME
    kLibrary32,
    kProgram,
    kSocket,
    kLoaderCache,  // the driver's libraries, one on each line
  };
  Kind kind = Kind::kFile;
  std::string text;
  bool operator==(const NodeFile&) const = default;
};

struct Recording {
  std::string program;  // with its version
  std::string driver_root = "/";
  bool hardware = false;            // NVML had a device of NVIDIA's kernel driver open
  std::optional<int> exit_status;   // none if the command had not ended
  std::set<std::string> functions;  // that the library has
  std::map<int, std::string> error_texts;
  std::vector<Call> calls;                // in the order of their start
  std::map<std::string, NodeFile> files;  // by absolute path without links
  // Flat objects with what an observer has seen. They are for people, so ParseRecording skips them.
  std::vector<doc::Value> observed;
  bool operator==(const Recording&) const = default;
};

std::string ToText(const Recording& recording);

// The text may come from anyone. In the result all paths are clean, and only directories have
// something below them.
Result<Recording> ParseRecording(std::string_view text);

// Single lines, which the journal uses too.
doc::Value ToList(const Texts& texts);
Texts ToTexts(const doc::Value& list);
doc::Value FileLine(std::string_view path, const NodeFile& file);
Result<std::pair<std::string, NodeFile>> ReadFileLine(const doc::Value& line);

// Whether `path` is the directory or is in it.
bool IsAtOrBelow(std::string_view path, std::string_view directory);

}  // namespace ndp::record
