#include "sim_machine/replay.h"

#include <elf.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>

#include "base/path.h"
#include "base/text.h"
#include "nvml/driver.h"
#include "os/unique_fd.h"
#include "sim_state/answers.h"

namespace ndp::sim {
namespace {

using record::NodeFile;

// A shorter call without a result was cut off by the end of its process.
constexpr std::int64_t kHangMicros = 1'000'000;
constexpr std::size_t kMaxNvmlLibraries = 8;  // each is a copy of ours
constexpr std::size_t kMaxLinkBytes = 1024;
constexpr std::size_t kMaxDirectories = 2 * record::kMaxFiles;

std::string AnswerLine(std::string_view key, int status, std::int64_t micros,
                       const record::Texts& outputs) {
  std::string line = fmt::format("x{} {} {}", record::ToHex(key), status, micros);
  for (const std::string& output : outputs) line += " x" + record::ToHex(output);
  return line + "\n";
}

// The machine as it was found: once it has been changed, only new questions count.
std::string Answers(const record::Recording& recording) {
  std::string lines;
  std::set<std::string> asked;
  bool changed = false;
  int last_wait = nvml::kTimeout;
  for (const record::Call& call : recording.calls) {
    const bool waits = call.function.contains("EventSetWait");
    if (!call.status && (waits || call.micros < kHangMicros)) continue;
    const std::string key = waits ? kEventsKey : record::CallKey(call.function, call.in);
    if (!asked.insert(key).second && changed) continue;
    lines += AnswerLine(key, call.status.value_or(0), call.status ? call.micros : -1, call.out);
    if (waits) last_wait = call.status.value_or(0);
    if (call.ChangedTheMachine()) changed = true;
  }
  // An event comes only once, but an error stays.
  lines += AnswerLine(kEventsKey, last_wait == 0 ? nvml::kTimeout : last_wait, 0, {});
  for (const auto& [status, text] : recording.error_texts) {
    const record::Texts inputs = {std::to_string(status)};
    lines += AnswerLine(record::CallKey(kErrorTextKey, inputs), 0, 0, {text});
  }
  return lines;
}

class ReplayBuilder {
 public:
  explicit ReplayBuilder(const record::Recording& recording) : recording_(recording) {}

  Result<Files> Build() {
    for (const std::string& root : {std::string("/"), recording_.driver_root}) {
      files_[JoinPath(root, "dev.list").substr(1)] = {.mode = 0644};
    }
    for (const auto& [path, file] : recording_.files) {
      NDP_TRY(Add(path, file).Context("the recording is refused: " + path));
    }
    files_[kAnswersPath] = {.text = Answers(recording_)};
    files_[kUnansweredPath] = {.mode = 0666};
    return std::move(files_);
  }

 private:
  static Error Refused(std::string why) { return {Code::kInvalidArgument, std::move(why)}; }

  std::string_view RootOf(std::string_view path) const {
    const std::string_view driver = recording_.driver_root;
    return record::IsAtOrBelow(path, driver) ? driver : "/";
  }

  Status Add(const std::string& path, const NodeFile& file) {
    NDP_TRY(CheckPath(path));
    File& out = files_[path.substr(1)];
    switch (file.kind) {
      case NodeFile::Kind::kDirectory:
        out.kind = File::Kind::kDirectory;
        break;
      case NodeFile::Kind::kFile:
        if (file.text.starts_with(ELFMAG)) return Refused("it has the content of a program");
        out = {.text = file.text, .mode = 0644};
        break;
      case NodeFile::Kind::kLink:
        return MakeLink(path, file.text, out);
      case NodeFile::Kind::kDevice:
        return ListDevice(path, file.text);
      case NodeFile::Kind::kLibrary:
        if (BaseName(path).starts_with("libnvidia-ml.so")) return MakeNvml(out);
        out = {.text = SharedObject(file.text), .mode = 0755};
        break;
      case NodeFile::Kind::kLibrary32:
        out = {.text = SharedObject(file.text), .mode = 0755};
        out.text[EI_CLASS] = ELFCLASS32;
        break;
      case NodeFile::Kind::kProgram:
        out = {.text = "#!/bin/sh\necho \"$0: a recording has no programs\" >&2\nexit 1\n",
               .mode = 0755};
        break;
      case NodeFile::Kind::kSocket:
        out.kind = File::Kind::kSocket;
        break;
      case NodeFile::Kind::kLoaderCache:
        out.text = LoaderCache(file.text);
        break;
    }
    return {};
  }

  Status CheckPath(std::string_view path) {
    for (; path != "/" && paths_.insert(path).second; path = ParentPath(path)) {
      if (BaseName(path) == ".ndp-sim" || BaseName(path) == "dev.list") {
        return Refused("the simulator needs this name");
      }
    }
    return paths_.size() > kMaxDirectories ? Refused("there are too many directories") : Status();
  }

  // The link's directory is a real one, and the new target has ".." only at its start. So it stays
  // within the root, whatever other links it passes.
  Status MakeLink(std::string_view path, std::string_view target, File& out) const {
    if (target.empty() || target.size() > kMaxLinkBytes || target != Printable(target)) {
      return Refused("the target of the link is not a path");
    }
    const std::filesystem::path inside = target.starts_with('/')
                                             ? JoinPath(RootOf(path), CleanPath(target))
                                             : TargetPath(path, target);
    out = {.kind = File::Kind::kLink, .text = inside.lexically_relative(ParentPath(path))};
    return {};
  }

  // A real node with the numbers that a stranger has chosen could open a disk to all users.
  Status ListDevice(std::string_view path, std::string_view numbers) {
    const auto fields = Split(numbers, ' ');
    const auto is_number = [](auto text) { return ParseWhole<unsigned>(text, 10).has_value(); };
    if (fields.size() != 4 || !std::ranges::all_of(fields, is_number) ||
        !ParseWhole<unsigned>(fields[2], 8) || path.contains(' ')) {
      return Refused("a device has a major and a minor number, a mode and a group");
    }
    const std::string_view root = RootOf(path);
    files_[JoinPath(root, "dev.list").substr(1)].text +=
        fmt::format("{} c {}\n", CleanPath(path.substr(root.size())), numbers);
    return {};
  }

  Status MakeNvml(File& out) {
    if (++nvml_libraries_ > kMaxNvmlLibraries) return Refused("there are too many of them");
    out = {.kind = File::Kind::kReplayLibrary, .text = " nvmlErrorString ", .mode = 0755};
    for (const std::string& function : recording_.functions) out.text += function + " ";
    return {};
  }

  const record::Recording& recording_;
  Files files_;
  std::set<std::string_view> paths_;  // with their directories
  std::size_t nvml_libraries_ = 0;
};

}  // namespace

Result<record::Recording> ReadRecording(const std::filesystem::path& file) {
  const os::UniqueFd fd(open(file.c_str(), O_RDONLY | O_CLOEXEC | O_NOCTTY));
  if (!fd) return ErrnoError(errno, "open");
  std::string text, buffer(1 << 20, '\0');
  for (ssize_t got = 0; (got = read(fd.get(), buffer.data(), buffer.size())) != 0;) {
    if (got < 0) return ErrnoError(errno, "read");
    text.append(buffer, 0, static_cast<std::size_t>(got));
    if (text.size() > record::kMaxRecordingBytes) {
      return Error(Code::kInvalidArgument, fmt::format("too large; a recording has at most {} MiB",
                                                       record::kMaxRecordingBytes >> 20));
    }
  }
  return record::ParseRecording(text);
}

Result<Files> ReplayFiles(const record::Recording& recording) {
  return ReplayBuilder(recording).Build();
}

}  // namespace ndp::sim
