#include "store/file.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <fstream>
#include <optional>
#include <random>
#include <set>
#include <thread>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "base/text.h"
#include "doc/json.h"
#include "doc/yaml.h"
#include "os/host_fs.h"
#include "os/unique_fd.h"

namespace ndp::store {
namespace {

namespace fs = std::filesystem;

constexpr int kJsonVersion = 1;
constexpr Duration kLockPause = std::chrono::milliseconds(10);
// A younger temporary file may belong to another instance.
constexpr Duration kLeftoverAge = std::chrono::minutes(10);

Error UnknownVersion(const fs::path& path, std::string_view version) {
  return {Code::kUnsupported,
          fmt::format("{} has the unknown version {}; remove it if no newer release needs it",
                      path.string(), version)};
}

// Null if there is no file.
Result<doc::Value> ReadText(const fs::path& path) {
  auto text =
      os::HostFs(path.has_parent_path() ? path.parent_path() : ".").Read(path.filename().string());
  if (text.ok()) return doc::Value(*std::move(text));
  if (text.error().code() == Code::kNotFound) return doc::Value();
  return text.error();
}

Result<doc::Value> ReadConfig(const fs::path& path) {
  NDP_TRY(doc::Value text, ReadText(path));
  const std::string version = doc::ParseYaml(text.Text()).value_or({}).TextAt("version");
  if (version.empty() || version == "v1") return text;
  return UnknownVersion(path, "\"" + OneLine(version) + "\"");
}

Result<std::optional<os::FileLock>> TakeLock(Lock kind, const fs::path& file, Duration patience) {
  if (kind == Lock::kNone) return std::optional<os::FileLock>();
  if (kind == Lock::kDirectory) NDP_TRY(os::MakeDirectory(file.parent_path()));
  const auto lock = [&] {
    return kind == Lock::kDirectory ? os::FileLock::OfDirectory(file.parent_path())
                                    : os::FileLock::Acquire(file.string() + ".lock");
  };
  NDP_TRY(os::FileLock taken, AwaitLock(lock, patience));
  return std::optional(std::move(taken));
}

// Returns errno. It is no error if the file is gone, or if its file system cannot sync.
int SyncPath(const fs::path& path) {
  const os::UniqueFd fd(open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK));
  if (fd && fsync(fd.get()) == 0) return 0;
  return errno == ENOENT || errno == EINVAL ? 0 : errno;
}

// Makes `to` a hard link to `from`, in one step. Returns the errno of the sync.
int Relink(const fs::path& from, const fs::path& to, bool sync) {
  const fs::path temporary =
      to.parent_path() / fmt::format(".{}.{:08x}", to.filename().string(), std::random_device()());
  std::error_code error;
  fs::create_hard_link(from, temporary, error);
  // By the link, because another writer may replace `from` meanwhile.
  const int failure = sync ? SyncPath(error ? from : temporary) : 0;
  if (!error && failure == 0) fs::rename(temporary, to, error);
  // The kubelet may have been faster.
  if (error && error != std::errc::no_such_file_or_directory) {
    log::Warning("cannot link a stored file", {{"link", to.string()}, {"why", error.message()}});
  }
  fs::remove(temporary, error);  // also left if both names were one file
  return failure;
}

// After a power failure, a file that was not synced can be empty, cut off, or full of zeros.
bool IsDamaged(const File& file) {
  const auto content = file.Read();
  if (!content.ok()) return content.error().code() == Code::kInvalidArgument;
  return content->is_scalar() && content->Text().find_first_not_of('\0') == std::string::npos;
}

void RemoveLeftovers(const fs::path& directory) {
  for (const std::string& name : os::HostFs(directory).List("/").value_or({})) {
    if (!IsTemporary(name)) continue;
    std::error_code error;
    const auto written = fs::last_write_time(directory / name, error);
    if (error || written > fs::file_time_type::clock::now() - kLeftoverAge) continue;
    fs::remove(directory / name, error);
  }
}

}  // namespace

Place PlaceOf(const fs::path& plugins, const fs::path& host_root) {
  const auto text = os::HostFs(host_root).Read("/proc/sys/kernel/random/boot_id");
  return {.plugins = plugins, .boot_id = std::string(Trim(text.value_or("")))};
}

Result<doc::Value> ReadJson(const fs::path& path) {
  NDP_TRY(const doc::Value text, ReadText(path));
  if (text.is_null()) return doc::Value();
  const std::string damaged = path.string() + " is damaged";
  NDP_TRY(doc::Value content, doc::ParseJson(text.Text()).Context(damaged));
  const doc::Value& version = content.At("version");
  if (version.AsInt() == kJsonVersion) return content;
  if (version.is_null()) return Error(Code::kInvalidArgument, damaged + ": it has no version");
  return UnknownVersion(path, doc::ToJson(version));
}

Result<os::FileLock> AwaitLock(const std::function<Result<os::FileLock>()>& lock,
                               Duration patience) {
  for (;; patience -= kLockPause) {
    auto taken = lock();
    if (taken.ok() || taken.error().code() != Code::kUnavailable || patience <= Duration::zero()) {
      return taken;
    }
    std::this_thread::sleep_for(kLockPause);
  }
}

File::File(Id id, Place place, fs::path path)
    : row_(&RowOf(id)), place_(std::move(place)), path_(std::move(path)) {}

Result<doc::Value> File::Read() const {
  if (path_.empty()) return doc::Value();
  if (row_->format == Format::kText) return ReadText(path_);
  if (row_->format == Format::kConfig) return ReadConfig(path_);
  NDP_TRY(doc::Value content, ReadJson(path_));
  if (row_->lifetime == Lifetime::kBoot && !IsOfThisBoot(content)) return doc::Value();
  return content;
}

bool File::IsOfThisBoot(const doc::Value& content) const {
  return !place_.boot_id.empty() && content.TextAt(row_->boot_key) == place_.boot_id;
}

Result<bool> File::Update(const Change& change, Duration patience) const {
  if (path_.empty()) return false;
  NDP_TRY(const std::optional<os::FileLock> lock, TakeLock(row_->lock, path_, patience));
  const Result<doc::Value> stored = Read();
  const bool merges = row_->merge != Merge::kLastWriter;
  if (!stored.ok()) {
    const Code why = stored.error().code();
    if (why == Code::kInvalidArgument && row_->merge == Merge::kFileIsMaster) {
      return Error(why, stored.error().message() + "; remove the file and try again");
    }
    const bool replaceable = merges ? why == Code::kInvalidArgument : why != Code::kUnsupported;
    if (!replaceable) return stored.error();
  }
  NDP_TRY(doc::Value content, change(merges ? stored.value_or({}) : doc::Value()));
  if (content.is_null()) {
    std::error_code error;
    const bool removed = fs::remove(path_, error);
    if (error) return ErrnoError(error.value(), "remove " + path_.string());
    return removed;
  }
  if (row_->format == Format::kJson) {
    content.entries().insert(content.entries().begin(), {.key = "version", .value = kJsonVersion});
    content = doc::ToJson(content) + "\n";
  }
  return os::AtomicWriteFile(
      path_, content.Text(),
      {.mode = row_->mode, .sync = row_->lifetime == Lifetime::kLasting && SparePath().empty()});
}

Result<bool> File::Write(const doc::Value& content) const {
  return Update([&content](const doc::Value&) { return content; });
}

fs::path File::SparePath() const {
  // A file that the configuration has moved is out of the kubelet's reach.
  const bool has_spare =
      row_->spare && path_.lexically_normal() == (place_.plugins / row_->name).lexically_normal();
  return has_spare ? place_.plugins / kSpareDirectory / row_->name : fs::path();
}

bool File::SpareIsOutdated() const {
  const fs::path spare = SparePath();
  std::error_code ignored;
  return !spare.empty() && fs::is_regular_file(path_, ignored) &&
         !fs::equivalent(path_, spare, ignored);
}

Status File::Sync() const {
  if (!row_->spare || path_.empty()) return {};
  const bool lasting = row_->lifetime == Lifetime::kLasting;
  const fs::path spare = SparePath();
  int failure = 0;
  if (SpareIsOutdated()) {
    std::error_code ignored;  // then the link fails
    fs::create_directory(spare.parent_path(), ignored);
    failure = Relink(path_, spare, lasting);
  } else if (lasting) {
    failure = SyncPath(path_);
  }
  for (const fs::path& directory : {path_.parent_path(), spare.parent_path()}) {
    if (lasting && failure == 0 && !directory.empty()) failure = SyncPath(directory);
  }
  return failure == 0 ? Status() : ErrnoError(failure, "sync " + path_.string());
}

void Recover(const fs::path& plugins) {
  std::error_code ignored;  // a missing or read-only directory has its own conditions
  const bool emptied = !fs::exists(plugins / kSpareMark, ignored);
  std::set<fs::path> directories = {plugins / kSpareDirectory};
  for (const Row& row : Table()) {
    const File file(row.id, {.plugins = plugins});
    directories.insert(file.path().parent_path());
    const fs::path spare = plugins / kSpareDirectory / row.name;
    if (!row.spare || !fs::exists(spare, ignored)) continue;
    if (!fs::exists(file.path(), ignored)) {
      // This fails if another instance has just written the file, and then that one counts.
      if (emptied) fs::create_hard_link(spare, file.path(), ignored);
      if (!emptied) fs::remove(spare, ignored);
    } else if (row.lifetime == Lifetime::kLasting && file.SpareIsOutdated() && IsDamaged(file)) {
      log::Warning("a stored file is damaged; using its spare", {{"file", file.path().string()}});
      Relink(spare, file.path(), /*sync=*/false);
    }
  }
  if (emptied) std::ofstream(plugins / kSpareMark).close();
  for (const fs::path& directory : directories) RemoveLeftovers(directory);
}

void SyncAll(const fs::path& plugins) {
  for (const Row& row : Table()) {
    const File file(row.id, {.plugins = plugins});
    if (!file.SpareIsOutdated()) continue;
    if (const Status synced = file.Sync(); !synced.ok()) log::Warning(synced.error().message());
  }
}

}  // namespace ndp::store
