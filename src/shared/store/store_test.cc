// Each test runs over every row of the table.
#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <csignal>
#include <cstddef>
#include <list>
#include <map>
#include <optional>
#include <set>
#include <thread>

#include "base/text.h"
#include "os/host_fs.h"
#include "store/stored_file.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::store {
namespace {

namespace fs = std::filesystem;
using namespace std::chrono_literals;
using ::testing::AllOf;
using ::testing::AnyOf;
using ::testing::HasSubstr;

doc::Value ContentOf(const File& file, const std::string& word) {
  if (file.row().format != Format::kJson) return word;
  doc::Value content = doc::MapOf({{"word", word}});
  if (!file.row().boot_key.empty()) content.Set(file.row().boot_key, file.place().boot_id);
  return content;
}

std::string WordOf(const doc::Value& content) {
  return content.is_map() ? content.TextAt("word") : content.Text();
}

std::string WordIn(const File& file) {
  const auto content = file.Read();
  return content.ok() ? WordOf(*content) : "error: " + content.error().message();
}

Result<bool> WriteWord(const File& file, const std::string& word) {
  return file.Write(ContentOf(file, word));
}

// Runs `body` on a thread for which the kernel fails every fsync, as with a broken disk. Threads
// that it starts inherit that. False if the kernel has no seccomp.
bool WithFailingSync(const std::function<void()>& body) {
  sock_filter filter[] = {{BPF_LD | BPF_W | BPF_ABS, 0, 0, offsetof(seccomp_data, nr)},
                          {BPF_JMP | BPF_JEQ | BPF_K, 0, 1, SYS_fsync},
                          {BPF_RET | BPF_K, 0, 0, SECCOMP_RET_ERRNO | EIO},
                          {BPF_RET | BPF_K, 0, 0, SECCOMP_RET_ALLOW}};
  const sock_fprog program{.len = std::size(filter), .filter = filter};
  bool fails = false;
  std::thread([&] {
    fails = prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
            prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) == 0;
    if (fails) body();
  }).join();
  return fails;
}

class StoreTest : public testing::Test {
 protected:
  StoreTest() {
    dir_.Write("proc/sys/kernel/random/boot_id", "boot-1\n");
    for (const Row& row : Table()) {
      const File& file = files_.emplace_back(row.id, PlaceOf(plugins_, dir_.path()));
      fs::create_directories(file.path().parent_path());
    }
    Recover(plugins_);
  }

  // An instance that keeps this word in all files.
  void Start(const std::string& word) {
    for (const File& file : files_)
      stored_.emplace_back(context_, file).Save(ContentOf(file, word));
  }
  bool UntilAll(const std::function<bool(const StoredFile&)>& condition) {
    return RunUntil(*loop_, [&] { return std::ranges::all_of(stored_, condition); }, 60s);
  }
  bool UntilAllHave(const std::string& word) {
    return UntilAll([&](const StoredFile& each) {
      return WordIn(each.file()) == word && !each.file().SpareIsOutdated() && !each.trouble();
    });
  }
  void EmptyLikeAnOlderKubelet() const {
    for (const std::string& name : os::HostFs(plugins_).List("/").value_or({})) {
      if (!fs::is_directory(plugins_ / name)) fs::remove(plugins_ / name);
    }
  }
  // As a new file, so that the spare keeps its content.
  static void Replace(const File& file, std::string_view bytes) {
    ASSERT_THAT(os::AtomicWriteFile(file.path(), bytes), IsOk());
  }
  static std::string Bytes(const File& file) {
    return os::HostFs().Read(file.path().string()).value_or("");
  }
  std::size_t CountTemporaryFiles() const {
    return static_cast<std::size_t>(std::ranges::count_if(
        fs::recursive_directory_iterator(plugins_), [](const fs::directory_entry& entry) {
          return IsTemporary(entry.path().filename().string());
        }));
  }

  TempDir dir_;
  const fs::path plugins_ = dir_ / "kubelet";
  std::vector<File> files_;
  SystemClock clock_;
  metrics::Registry metrics_;
  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  os::EventLoop::Handle ticks_ = loop_->Every(10ms, [] {});
  os::DirectoryWatcher directories_{*loop_};
  int updates_ = 0;
  const os::PartContext context_{*loop_, clock_, directories_, metrics_, [this] { ++updates_; }};
  std::list<StoredFile> stored_;
};

TEST_F(StoreTest, AKilledWriterLeavesAWholeFileAndNoLock) {
  for (const File& file : files_) {
    SCOPED_TRACE(file.row().name);
    ASSERT_THAT(WriteWord(file, "before"), IsOk());
    const pid_t writer = fork();
    ASSERT_GE(writer, 0);
    if (writer == 0) {
      // The kernel kills the writer in the middle of the file, without a core dump.
      const rlimit half{.rlim_cur = 500, .rlim_max = 500};
      if (setrlimit(RLIMIT_FSIZE, &half) != 0 || prctl(PR_SET_DUMPABLE, 0) != 0) _exit(2);
      if (std::signal(SIGXFSZ, SIG_DFL) == SIG_ERR) _exit(2);
      _exit(WriteWord(file, std::string(1000, 'a')).ok() ? 0 : 1);
    }
    int status = 0;
    ASSERT_EQ(waitpid(writer, &status, 0), writer);
    ASSERT_TRUE(testing::KilledBySignal(SIGXFSZ)(status)) << status;

    Recover(plugins_);
    EXPECT_EQ(WordIn(file), "before");
    EXPECT_THAT(WriteWord(file, "next"), IsOkAnd(true));
    EXPECT_EQ(CountTemporaryFiles(), 1U) << "it may be that of a running instance";
    for (const auto& entry : fs::recursive_directory_iterator(plugins_)) {
      fs::last_write_time(entry, fs::file_time_type::clock::now() - 1h);
    }
    Recover(plugins_);
    ASSERT_EQ(CountTemporaryFiles(), 0U);
    EXPECT_EQ(WordIn(file), "next");
  }
}

// Two pods are both process 1. Two threads have one process ID too, and need no root for that.
TEST_F(StoreTest, TwoWritersWithOneProcessIdLoseNothing) {
  for (const File& file : files_) {
    SCOPED_TRACE(file.row().name);
    const bool merges = file.row().merge != Merge::kLastWriter;
    const std::size_t writes = file.row().spare || file.row().lifetime == Lifetime::kBoot ? 30 : 5;
    std::atomic<int> ready = 0;
    const auto write = [&](char letter) {
      for (++ready; ready < 2;) std::this_thread::yield();
      for (std::size_t i = 1; i <= writes; ++i) {
        const auto add = [&](const doc::Value& stored) {
          return ContentOf(file, WordOf(stored) + std::string(merges ? 1 : i, letter));
        };
        ASSERT_THAT(file.Update(add, 60s), IsOk());
        ASSERT_THAT(file.Read(), IsOk());
      }
    };
    std::jthread other(write, 'a');
    write('b');
    other.join();
    if (merges) {
      EXPECT_EQ(WordIn(file).size(), 2 * writes);
    } else {
      EXPECT_THAT(WordIn(file), AnyOf(std::string(writes, 'a'), std::string(writes, 'b')));
    }
  }
  EXPECT_EQ(CountTemporaryFiles(), 0U);
}

TEST_F(StoreTest, TheLocksOfEarlierReleasesDelayAWriteButNotTheLoop) {
  std::vector<Result<os::FileLock>> locks;
  locks.push_back(os::FileLock::Acquire(plugins_ / ".ndp-health.lock"));
  locks.push_back(os::FileLock::Acquire(plugins_ / ".ndp-gpus.lock"));
  locks.push_back(os::FileLock::OfDirectory(plugins_ / ".ndp-maintenance-v1"));
  Start("one");
  std::set<Id> waiting;
  for (const StoredFile& each : stored_) {
    EXPECT_EQ(WordIn(each.file()), each.pending() ? "" : "one");
    if (each.pending()) waiting.insert(each.file().row().id);
  }
  EXPECT_EQ(waiting, (std::set{Id::kHealth, Id::kGpus, Id::kResets}));
  EXPECT_EQ(updates_, 0) << "a short wait is not trouble";
  locks.clear();
  EXPECT_TRUE(UntilAllHave("one"));
}

TEST_F(StoreTest, AKubeletEmptiesTheDirectory) {
  Start("one");
  ASSERT_TRUE(UntilAllHave("one"));
  EmptyLikeAnOlderKubelet();
  EXPECT_TRUE(UntilAllHave("one")) << "a running instance writes all again";
  EXPECT_TRUE(fs::exists(plugins_ / kSpareMark));

  for (StoredFile& each : stored_) each.Save(ContentOf(each.file(), "two"));
  stored_.clear();
  SyncAll(plugins_);
  EmptyLikeAnOlderKubelet();
  Recover(plugins_);
  for (const File& file : files_) {
    // An earlier release could not end a release that has a spare.
    EXPECT_EQ(WordIn(file), file.row().id == Id::kRelease ? "" : "two") << file.row().name;
  }
}

TEST_F(StoreTest, TheWholeDirectoryIsMadeAgain) {
  Start("one");
  ASSERT_TRUE(UntilAllHave("one"));
  fs::rename(plugins_, dir_ / "old");
  for (StoredFile& each : stored_) {
    if (each.file().row().lock == Lock::kDirectory) continue;  // it makes its directory
    each.Save(ContentOf(each.file(), "one"));
    EXPECT_TRUE(each.pending());
  }
  EXPECT_EQ(updates_, 0) << "the missing directory has a condition of its own";
  for (const File& file : files_) fs::create_directories(file.path().parent_path());
  for (StoredFile& each : stored_) each.Keep(ContentOf(each.file(), "one"));
  EXPECT_TRUE(UntilAllHave("one"));
}

TEST_F(StoreTest, AFileThatAPersonDeletesBetweenTwoRunsStaysAway) {
  for (const File& file : files_) {
    ASSERT_THAT(WriteWord(file, "one"), IsOk());
    ASSERT_THAT(file.Sync(), IsOk());
    fs::remove(file.path());
  }
  Recover(plugins_);
  EmptyLikeAnOlderKubelet();
  Recover(plugins_);
  for (const File& file : files_) EXPECT_EQ(WordIn(file), "") << file.row().name;
}

// The limit of the file size fails a write in the same way, and needs no root.
TEST_F(StoreTest, AFullDiskKeepsTheOldContentAndIsReported) {
  Start("one");
  ASSERT_TRUE(UntilAllHave("one"));
  rlimit before{};
  ASSERT_EQ(getrlimit(RLIMIT_FSIZE, &before), 0);
  const rlimit full{.rlim_cur = 2, .rlim_max = before.rlim_max};
  const auto handler = std::signal(SIGXFSZ, SIG_IGN);
  ASSERT_EQ(setrlimit(RLIMIT_FSIZE, &full), 0);
  for (StoredFile& each : stored_) each.Save(ContentOf(each.file(), "two"));
  for (StoredFile& each : stored_) each.Flush();
  ASSERT_EQ(setrlimit(RLIMIT_FSIZE, &before), 0);
  std::signal(SIGXFSZ, handler);

  EXPECT_EQ(updates_, std::ssize(stored_)) << "the second failure is the same condition";
  EXPECT_EQ(CountTemporaryFiles(), 0U);
  for (const StoredFile& each : stored_) {
    EXPECT_EQ(WordIn(each.file()), "one");
    const Condition trouble = each.trouble().value_or(Condition());
    EXPECT_EQ(trouble.reason, Reason(each.file().row().reason));
    EXPECT_THAT(trouble.message, HasSubstr(each.file().path().string()));
    EXPECT_FALSE(trouble.blocks);
  }
  EXPECT_TRUE(UntilAllHave("two"));
}

TEST_F(StoreTest, ADamagedFileIsReplacedUnlessItIsTheOnlyCopy) {
  for (const File& file : files_) {
    SCOPED_TRACE(file.row().name);
    for (const std::string_view damage : {R"({"version": 1, "wo)", "", "3", "{}"}) {
      Replace(file, damage);
      if (file.row().format == Format::kJson) {
        EXPECT_THAT(file.Read(), IsErrorThat(Code::kInvalidArgument,
                                             HasSubstr(file.path().string() + " is damaged: ")));
      }
      const bool stays = file.row().merge == Merge::kFileIsMaster;
      EXPECT_EQ(WriteWord(file, "one").ok(), !stays);
      EXPECT_EQ(stays ? Bytes(file) : WordIn(file), stays ? damage : "one");
    }
  }
}

TEST_F(StoreTest, AfterAPowerFailureTheLastSyncedContentCounts) {
  for (const File& file : files_) {
    SCOPED_TRACE(file.row().name);
    // The others end with the boot, or are synced before they replace the old file.
    if (!file.row().spare || file.row().lifetime == Lifetime::kBoot) continue;
    ASSERT_THAT(WriteWord(file, "synced"), IsOk());
    ASSERT_THAT(file.Sync(), IsOk());
    for (const std::string& damage : {std::string(), std::string(40, '\0')}) {
      Replace(file, damage);
      Recover(plugins_);
      EXPECT_EQ(WordIn(file), "synced");
    }
    ASSERT_THAT(WriteWord(file, "whole"), IsOk());
    Recover(plugins_);
    EXPECT_EQ(WordIn(file), "whole");
  }
}

TEST_F(StoreTest, AnUnknownVersionIsNeitherReadNorReplaced) {
  std::erase_if(files_, [](const File& file) { return file.row().format == Format::kText; });
  constexpr std::string_view kLater = R"({"version": 2})";
  for (const File& file : files_) {
    ASSERT_THAT(WriteWord(file, "one"), IsOk());
    ASSERT_THAT(file.Sync(), IsOk());
    Replace(file, kLater);
  }
  Recover(plugins_);
  Start("two");
  for (const StoredFile& each : stored_) {
    SCOPED_TRACE(each.file().row().name);
    EXPECT_THAT(each.file().Read(), IsError(Code::kUnsupported));
    EXPECT_THAT(each.file().Write({}), IsError(Code::kUnsupported));
    EXPECT_THAT(each.trouble().value_or(Condition()).message,
                AllOf(HasSubstr(each.file().path().string()), HasSubstr("unknown version")));
    EXPECT_EQ(Bytes(each.file()), kLater);
    fs::remove(each.file().path());
  }
  EXPECT_TRUE(UntilAllHave("two")) << "after a person has removed it";
}

TEST_F(StoreTest, ARebootEndsOnlyTheFilesOfOneBoot) {
  dir_.Write("proc/sys/kernel/random/boot_id", "boot-2\n");
  for (const File& before : files_) {
    ASSERT_THAT(WriteWord(before, "one"), IsOk());
    const File after(before.row().id, PlaceOf(plugins_, dir_.path()));
    EXPECT_EQ(WordIn(after), after.row().lifetime == Lifetime::kBoot ? "" : "one");
    EXPECT_FALSE(after.IsOfThisBoot(after.Read().value_or({})));
  }
}

TEST_F(StoreTest, TheLoopLeavesTheSyncToAThread) {
  Start("one");
  std::size_t synced = 0;
  for (StoredFile& each : stored_) {
    EXPECT_EQ(each.file().SpareIsOutdated(), each.file().row().spare);
    each.WhenSynced([&synced, &each](const Status& status) {
      EXPECT_THAT(status, IsOk());
      EXPECT_FALSE(each.file().SpareIsOutdated());
      ++synced;
    });
  }
  EXPECT_TRUE(RunUntil(*loop_, [&] { return synced == stored_.size(); }, 60s));
  for (const File& file : files_) ASSERT_THAT(WriteWord(file, "other"), IsOk());
  EXPECT_TRUE(UntilAllHave("other")) << "the spare follows other writers too";
}

TEST_F(StoreTest, KeepDoesNotReplaceWhatAnotherInstanceHasWritten) {
  for (const File& file : files_) {
    ASSERT_THAT(WriteWord(file, "other"), IsOk());
    stored_.emplace_back(context_, file).Keep(ContentOf(file, "ours"));
    EXPECT_EQ(WordIn(file), "other");
    fs::remove(file.path());
  }
  EXPECT_TRUE(UntilAllHave("ours"));
}

TEST_F(StoreTest, KeepDoesNotReplaceWhatASpareHasBroughtBack) {
  const File file(Id::kConfig, PlaceOf(plugins_, dir_.path()));
  ASSERT_THAT(WriteWord(file, "other"), IsOk());
  ASSERT_THAT(file.Sync(), IsOk());
  stored_.emplace_back(context_, file).Keep(ContentOf(file, "ours"));
  EmptyLikeAnOlderKubelet();
  ASSERT_TRUE(
      UntilAll([&](const StoredFile& each) { return fs::exists(file.path()) && !each.pending(); }));
  EXPECT_EQ(WordIn(file), "other");
}

TEST_F(StoreTest, ContentThatIsNotOnTheDiskNeverReplacesTheLastCopyOfALastingFile) {
  for (const File& file : files_) ASSERT_THAT(WriteWord(file, "synced"), IsOk());
  SyncAll(plugins_);
  const bool has_run = WithFailingSync([&] {
    for (const File& file : files_) {
      SCOPED_TRACE(file.row().name);
      const bool lasting = file.row().lifetime == Lifetime::kLasting;
      const bool is_refused = lasting && !file.row().spare;
      EXPECT_EQ(WriteWord(file, "new").ok(), !is_refused);
      EXPECT_EQ(WordIn(file), is_refused ? "synced" : "new");
      const bool keeps_spare = lasting && file.row().spare;
      EXPECT_EQ(file.Sync().ok(), !keeps_spare);
      EXPECT_EQ(file.SpareIsOutdated(), keeps_spare);
    }
    const File moved(Id::kHealth, {.plugins = plugins_}, dir_ / "moved");
    EXPECT_FALSE(WriteWord(moved, "new").ok()) << "it has no spare there";
  });
  if (!has_run) GTEST_SKIP() << "needs seccomp";
}

TEST_F(StoreTest, AFailedSyncIsReportedUntilOneSucceeds) {
  const File file(Id::kHealth, PlaceOf(plugins_, dir_.path()));
  StoredFile& stored = stored_.emplace_back(context_, file);
  const auto sync = [&] {
    std::optional<bool> ok;
    stored.WhenSynced([&ok](const Status& status) { ok = status.ok(); });
    EXPECT_TRUE(RunUntil(*loop_, [&] { return ok.has_value(); }, 60s));
    return ok;
  };
  stored.Save(ContentOf(file, "one"));
  if (!WithFailingSync([&] { EXPECT_EQ(sync(), false); })) GTEST_SKIP() << "needs seccomp";
  EXPECT_TRUE(stored.trouble());
  EXPECT_EQ(sync(), true);
  EXPECT_FALSE(stored.trouble());
}

TEST_F(StoreTest, ALockThatStaysTakenIsReported) {
  const File file(Id::kHealth, PlaceOf(plugins_, dir_.path()));
  StoredFile& stored = stored_.emplace_back(context_, file);
  for (const char* word : {"one", "two"}) {
    {
      const auto lock = os::FileLock::Acquire(plugins_ / ".ndp-health.lock");
      ASSERT_THAT(lock, IsOk());
      stored.Save(ContentOf(file, word));
      for (int tries = 1; tries <= 5; ++tries) {
        EXPECT_FALSE(stored.trouble()) << "after " << tries << " tries";
        stored.Flush();
      }
      EXPECT_TRUE(stored.trouble());
    }
    stored.Flush();
    EXPECT_EQ(WordIn(file), word);
    EXPECT_FALSE(stored.trouble());
  }
}

TEST_F(StoreTest, WithoutABootIdNoFileIsOfThisBoot) {
  for (const Row& row : Table()) {
    if (row.boot_key.empty()) continue;
    const File file(row.id, {.plugins = plugins_});
    ASSERT_THAT(WriteWord(file, "one"), IsOk());
    EXPECT_EQ(WordIn(file), row.lifetime == Lifetime::kBoot ? "" : "one") << row.name;
    EXPECT_FALSE(file.IsOfThisBoot(ContentOf(file, "one"))) << row.name;
  }
}

TEST_F(StoreTest, RecoveryLeavesAFileOfALaterReleaseAndThoseOfOtherPrograms) {
  const File file(Id::kHealth, PlaceOf(plugins_, dir_.path()));
  ASSERT_THAT(WriteWord(file, "one"), IsOk());
  ASSERT_THAT(file.Sync(), IsOk());
  Replace(file, R"({"version": 2})");
  const fs::path other = dir_.Write("kubelet/.kubelet_internal_checkpoint.123", "");
  fs::last_write_time(other, fs::file_time_type::clock::now() - 1h);
  Recover(plugins_);
  EXPECT_THAT(file.Read(), IsError(Code::kUnsupported));
  EXPECT_TRUE(fs::exists(other));
}

TEST_F(StoreTest, CleanupKnowsAllThatIsWritten) {
  Start("one");
  ASSERT_TRUE(UntilAllHave("one"));
  for (const std::string& name : os::HostFs(plugins_).List("/").value_or({})) {
    EXPECT_TRUE(IsOurs(name)) << name;
  }
  for (const char* name : {"kubelet_internal_checkpoint", ".ndp-health.bak", ".ndp-mig.lock"}) {
    EXPECT_FALSE(IsOurs(name)) << name;
  }
}

TEST(TableTest, TheDocumentationHasEveryRowAndNoOtherEntry) {
  const std::string page = os::HostFs(NDP_DOCS).Read("/dev/internals.md").value_or("");
  const std::map<Merge, std::string> merges = {{Merge::kLastWriter, "the last writer"},
                                               {Merge::kLaterEntry, "the later entry"},
                                               {Merge::kFileIsMaster, "the file"},
                                               {Merge::kFileUnlessDamaged, "the file"}};
  const std::map<Format, std::string> formats = {{Format::kJson, "JSON, `version` 1"},
                                                 {Format::kConfig, "configuration, `version` v1"},
                                                 {Format::kText, "text"}};
  for (const Row& row : Table()) {
    EXPECT_EQ(&RowOf(row.id), &row);
    EXPECT_THAT(page, HasSubstr(fmt::format("\n| `{}` | {} | {} | {} | {} | ", row.name,
                                            formats.at(row.format),
                                            row.lifetime == Lifetime::kBoot ? "no" : "yes",
                                            merges.at(row.merge), row.spare ? "yes" : "no")));
  }
  for (const std::string_view word : Split(page, '`')) {
    if (!word.starts_with(".ndp")) continue;
    EXPECT_TRUE(IsOurs(word.substr(0, word.find('/')))) << word;
  }
}

}  // namespace
}  // namespace ndp::store
