#include "record/recorder.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <unistd.h>
#include <zlib.h>

#include <array>
#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstdlib>

#include "base/path.h"
#include "base/text.h"
#include "doc/json.h"
#include "os/file.h"
#include "os/unique_fd.h"
#include "record/anonymize.h"
#include "record/recording.h"

namespace ndp::record {
namespace {

constexpr int kKilledBy = 128;  // and the signal's number, as in a shell

// Turns the journal into a recording.
class JournalReader {
 public:
  JournalReader(int journal, const RecorderOptions& options)
      : journal_(journal),
        recording_{.program = options.program,
                   .driver_root = RecordedDriverRoot(options.roots),
                   .observed = options.observed} {}

  const Recording& Read() {
    std::array<char, 64 << 10> buffer{};
    for (ssize_t got = 0; (got = pread(journal_, buffer.data(), buffer.size(), offset_)) > 0;) {
      offset_ += got;
      partial_.append(buffer.data(), static_cast<std::size_t>(got));
      std::size_t start = 0;
      for (std::size_t end = 0; (end = partial_.find('\n', start)) != std::string::npos;
           start = end + 1) {
        Add(doc::ParseJson(std::string_view(partial_).substr(start, end - start)).value_or({}));
      }
      partial_.erase(0, start);
    }
    // A call that has not returned lasts as long as its thread. A zombie has no program.
    for (const auto& [thread, call] : running_) {
      if (access(fmt::format("/proc/{}/exe", thread).c_str(), F_OK) != 0) continue;
      recording_.calls[call.index].micros = JournalMicros() - call.start;
    }
    return recording_;
  }

  void set_exit_status(int status) { recording_.exit_status = status; }

 private:
  struct RunningCall {
    std::size_t index;
    std::int64_t start;
  };

  void Add(const doc::Value& line) {
    const auto number = [&line](std::string_view key) { return line.At(key).AsInt().value_or(0); };
    if (line.Find("call") != nullptr && recording_.calls.size() < kMaxCalls) {
      running_[number("thread")] = {recording_.calls.size(), number("at")};
      recording_.calls.push_back({.function = line.TextAt("call"), .in = ToTexts(line.At("in"))});
      for (std::string& input : recording_.calls.back().in) UseFirstName(input);
    } else if (line.Find("status") != nullptr) {
      const auto running = running_.extract(number("thread"));
      if (running.empty()) return;
      Call& call = recording_.calls[running.mapped().index];
      call.status = static_cast<int>(number("status"));
      call.out = ToTexts(line.At("out"));
      call.micros = number("us");
      JoinHandles(call);
      if (call.ChangedTheMachine()) changed_ = true;
    } else if (line.Find("function") != nullptr) {
      recording_.functions.insert(line.TextAt("function"));
    } else if (line.Find("error") != nullptr) {
      recording_.error_texts[static_cast<int>(number("error"))] = line.TextAt("text");
    } else if (line.Find("hardware") != nullptr) {
      recording_.hardware = true;
    } else if (const auto file = ReadFileLine(line)) {
      AddFile(file->first, file->second, line.Find("more") != nullptr);
    }
  }

  // One process gets a GPU's handle by index, another only by PCI address, so they name it
  // differently. If a call returns another name than before, both mean the same.
  void JoinHandles(Call& call) {
    if (call.out.empty()) return;
    std::string& handle = call.out.back();
    if (!handle.starts_with('#') || !call.function.contains("Get")) return;
    UseFirstName(handle);
    const std::string& first =
        handle_of_call_.emplace(CallKey(call.function, call.in), handle).first->second;
    if (first == handle || changed_) return;
    first_names_[handle] = first;
    handle = first;
  }

  void UseFirstName(std::string& handle) const {
    if (const auto first = first_names_.find(handle); first != first_names_.end()) {
      handle = first->second;
    }
  }

  // The recording has the files as they were first seen.
  void AddFile(const std::string& path, const NodeFile& file, bool is_line) {
    if (changed_ || recording_.files.size() == kMaxFiles) return;
    NodeFile& known = recording_.files.emplace(path, NodeFile{.kind = file.kind}).first->second;
    if (!is_line) {
      if (known.text.empty() && !file.text.empty()) known = file;
    } else if (!known.text.contains(file.text) && known.text.size() < kMaxContentBytes / 2) {
      known.text.append(file.text).append("\n");
    }
  }

  int journal_;
  off_t offset_ = 0;
  std::string partial_;
  Recording recording_;
  std::map<std::int64_t, RunningCall> running_;  // by thread
  std::map<std::string, std::string> handle_of_call_, first_names_;
  bool changed_ = false;
};

std::string Gzipped(std::string text) {
  constexpr int kGzipFormat = 16 + MAX_WBITS;
  z_stream stream{};
  const int started = deflateInit2_(&stream, Z_DEFAULT_COMPRESSION, Z_DEFLATED, kGzipFormat,
                                    MAX_MEM_LEVEL, Z_DEFAULT_STRATEGY, ZLIB_VERSION, sizeof stream);
  NDP_CHECK(started == Z_OK);
  std::string packed(deflateBound(&stream, text.size()), '\0');
  stream.next_in = reinterpret_cast<Bytef*>(text.data());
  stream.avail_in = static_cast<uInt>(text.size());
  stream.next_out = reinterpret_cast<Bytef*>(packed.data());
  stream.avail_out = static_cast<uInt>(packed.size());
  const int finished = deflate(&stream, Z_FINISH);
  NDP_CHECK(finished == Z_STREAM_END);
  packed.resize(stream.total_out);
  deflateEnd(&stream);
  return packed;
}

Status WriteRecording(const RecorderOptions& options, const Recording& recording) {
  std::vector<std::string> hosts;
  if (utsname system{}; uname(&system) == 0) hosts.emplace_back(system.nodename);
  // NOLINTNEXTLINE(concurrency-mt-unsafe): there is one thread.
  if (const char* node = std::getenv("NODE_NAME")) hosts.emplace_back(node);
  std::string text = ToText(Anonymize(recording, hosts));
  if (options.gzip) text = Gzipped(std::move(text));
  return os::WriteNamedFile(options.file, text).Context("write the recording");
}

// A pipe or a terminal would get each version.
bool CanBeRewritten(const std::filesystem::path& file) {
  std::error_code error;
  const auto status = std::filesystem::status(file, error);
  const std::string path = CleanPath(AbsoluteFrom(file.native()));
  const bool is_descriptor =
      path.starts_with("/dev/std") || path.starts_with("/dev/fd/") || path.starts_with("/proc/");
  return !is_descriptor && !std::filesystem::is_other(status);
}

[[noreturn]] void RunChild(const std::string& journal, int result,
                           const std::function<int()>& command) {
  prctl(PR_SET_PDEATHSIG, SIGTERM);
  setenv(kJournalVariable, journal.c_str(), 1);  // NOLINT(concurrency-mt-unsafe): one thread
  StartJournal(journal);
  const int status = command();
  std::ignore = std::fflush(nullptr);
  // A process does not end while one of its threads is stuck in the driver.
  std::ignore = write(result, &status, sizeof status);
  _exit(status);
}

std::optional<int> ExitStatus(pid_t child, int result) {
  int status = 0;
  if (waitpid(child, &status, WNOHANG) == child) {
    return WIFSIGNALED(status) ? kKilledBy + WTERMSIG(status) : WEXITSTATUS(status);
  }
  if (read(result, &status, sizeof status) == sizeof status) return status;
  return std::nullopt;
}

}  // namespace

Result<int> RunRecorded(const RecorderOptions& options, const std::function<int()>& command) {
  const os::UniqueFd journal(memfd_create("ndp-journal", MFD_CLOEXEC));
  const std::string header = doc::ToJson(JournalHeader(options.roots)) + "\n";
  std::array<int, 2> ends{};
  if (!journal || write(journal.get(), header.data(), header.size()) < 0 ||
      pipe2(ends.data(), O_CLOEXEC | O_NONBLOCK) != 0) {
    return ErrnoError(errno, "start the recording");
  }
  const os::UniqueFd result(ends[0]), result_of_child(ends[1]);
  const std::string journal_path = fmt::format("/proc/{}/fd/{}", getpid(), journal.get());
  if (access(journal_path.c_str(), W_OK) != 0) {
    return ErrnoError(errno, "a recording needs /proc: " + journal_path);
  }
  JournalReader reader(journal.get(), options);
  // A wrong path is reported before the command runs.
  const bool rewrites = CanBeRewritten(options.file);
  if (rewrites) NDP_TRY(WriteRecording(options, reader.Read()));

  sigset_t signals, before;
  sigemptyset(&signals);
  for (const int number : {SIGCHLD, SIGHUP, SIGINT, SIGTERM}) sigaddset(&signals, number);
  pthread_sigmask(SIG_BLOCK, &signals, &before);
  std::ignore = std::fflush(nullptr);
  const pid_t child = fork();
  if (child <= 0) pthread_sigmask(SIG_SETMASK, &before, nullptr);
  if (child < 0) return ErrnoError(errno, "start the recorded process");
  if (child == 0) RunChild(journal_path, result_of_child.get(), command);

  std::optional<int> status;
  while (!(status = ExitStatus(child, result.get()))) {
    constexpr timespec kInterval{.tv_sec = 1, .tv_nsec = 0};
    siginfo_t signal{};
    const int number = sigtimedwait(&signals, &signal, &kInterval);
    if (number == SIGCHLD) continue;
    // The child has a terminal's signals already. It may have a GPU to restore, so we wait on.
    if (number > 0 && signal.si_code != SI_KERNEL) kill(child, number);
    const Recording& so_far = reader.Read();
    if (rewrites) std::ignore = WriteRecording(options, so_far);  // the last write reports
  }
  reader.set_exit_status(*status);
  NDP_TRY(WriteRecording(options, reader.Read()));
  return *status;
}

void JoinRecording() {
  // NOLINTNEXTLINE(concurrency-mt-unsafe): there is one thread.
  if (const char* journal = std::getenv(kJournalVariable)) StartJournal(journal);
}

}  // namespace ndp::record
