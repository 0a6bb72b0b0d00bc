#include "os/file.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <string>
#include <thread>

#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::os {
namespace {

using testing::HasSubstr;

mode_t ModeOf(const std::filesystem::path& path) {
  struct stat info{};
  EXPECT_EQ(stat(path.c_str(), &info), 0);
  return info.st_mode & 07777;
}

TEST(AtomicWriteFileTest, WritesContentAndModeWhateverTheUmaskIs) {
  const TempDir dir;
  const mode_t before = umask(077);
  EXPECT_THAT(AtomicWriteFile(dir / "f", "text", {.mode = 0644}), IsOkAnd(true));
  umask(before);
  EXPECT_EQ(dir.Read("f"), "text");
  EXPECT_EQ(ModeOf(dir / "f"), 0644U);
}

TEST(AtomicWriteFileTest, SameContentIsLeftUntouched) {
  const TempDir dir;
  ASSERT_THAT(AtomicWriteFile(dir / "f", "text"), IsOkAnd(true));
  const auto before = Identify(dir / "f");
  EXPECT_THAT(AtomicWriteFile(dir / "f", "text"), IsOkAnd(false));
  EXPECT_EQ(*Identify(dir / "f"), *before);
  EXPECT_THAT(AtomicWriteFile(dir / "f", "text", {.mode = 0600}), IsOkAnd(true));
  EXPECT_THAT(AtomicWriteFile(dir / "f", "next", {.mode = 0600, .sync = true}), IsOkAnd(true));
  EXPECT_EQ(dir.Read("f"), "next");
}

TEST(AtomicWriteFileTest, AFailureLeavesNothingBehindAndNamesTheFile) {
  const TempDir dir;
  std::filesystem::create_directories(dir / "f" / "inside");
  EXPECT_THAT(AtomicWriteFile(dir / "f", "x"),
              IsErrorThat(Code::kInternal, HasSubstr((dir / "f").string())));
  EXPECT_THAT(AtomicWriteFile(dir / "missing/f", "x"), IsError(Code::kNotFound));
  EXPECT_EQ(std::distance(std::filesystem::directory_iterator(dir.path()), {}), 1);
}

TEST(WriteNamedFileTest, FollowsLinks) {
  const TempDir dir;
  dir.Write("target", "old");
  std::filesystem::create_symlink("target", dir / "link");
  ASSERT_THAT(WriteNamedFile(dir / "link", "new"), IsOk());
  EXPECT_TRUE(std::filesystem::is_symlink(dir / "link"));
  EXPECT_EQ(dir.Read("target"), "new");

  std::filesystem::create_symlink(dir / "made/later", dir / "dangling");
  ASSERT_THAT(WriteNamedFile(dir / "dangling", "new"), IsOk());
  EXPECT_TRUE(std::filesystem::is_symlink(dir / "dangling"));
  EXPECT_EQ(dir.Read("made/later"), "new");

  std::filesystem::create_symlink("loop", dir / "loop");
  EXPECT_THAT(WriteNamedFile(dir / "loop", "new"),
              IsErrorThat(Code::kInternal, HasSubstr((dir / "loop").string())));
}

TEST(WriteNamedFileTest, APipeIsWrittenInto) {
  const TempDir dir;
  ASSERT_EQ(mkfifo((dir / "pipe").c_str(), 0600), 0);
  const UniqueFd reader(open((dir / "pipe").c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC));
  std::filesystem::create_symlink("pipe", dir / "link");
  ASSERT_THAT(WriteNamedFile(dir / "link", "text"), IsOk());
  EXPECT_TRUE(std::filesystem::is_fifo(std::filesystem::symlink_status(dir / "pipe")));
  std::array<char, 16> got{};
  EXPECT_EQ(read(reader.get(), got.data(), got.size()), 4);
  EXPECT_STREQ(got.data(), "text");
}

// Such as /dev/stdout. The file behind it may have content, or may have been removed.
TEST(WriteNamedFileTest, ADescriptorIsWrittenInto) {
  const TempDir dir;
  dir.Write("log", "before\n");
  const UniqueFd log(open((dir / "log").c_str(), O_RDWR | O_CLOEXEC));
  std::filesystem::create_symlink("/proc/self/fd/" + std::to_string(log.get()), dir / "stdout");
  ASSERT_THAT(WriteNamedFile(dir / "stdout", "text"), IsOk());
  EXPECT_EQ(dir.Read("log"), "before\ntext");
  std::filesystem::remove(dir / "log");
  ASSERT_THAT(WriteNamedFile(dir / "stdout", "more"), IsOk());
  EXPECT_EQ(lseek(log.get(), 0, SEEK_END), 15);
  EXPECT_FALSE(std::filesystem::exists(dir / "log"));
}

TEST(FileLockTest, OneHolderAtATime) {
  const TempDir dir;
  {
    const auto first = FileLock::Acquire(dir / "lock");
    ASSERT_THAT(first, IsOk());
    EXPECT_THAT(FileLock::Acquire(dir / "lock"),
                IsErrorThat(Code::kUnavailable, HasSubstr("held by another")));
  }
  EXPECT_THAT(FileLock::Acquire(dir / "lock"), IsOk());
}

TEST(FileLockTest, ADirectoryIsLockedWithoutAFile) {
  const TempDir dir;
  {
    const auto first = FileLock::OfDirectory(dir.path());
    ASSERT_THAT(first, IsOk());
    EXPECT_TRUE(std::filesystem::is_empty(dir.path()));
    EXPECT_THAT(FileLock::OfDirectory(dir.path()),
                IsErrorThat(Code::kUnavailable, HasSubstr("held by another")));
  }
  EXPECT_THAT(FileLock::OfDirectory(dir.path()), IsOk());
  EXPECT_THAT(FileLock::OfDirectory(dir / "none"), IsError(Code::kNotFound));
}

// An open descriptor stands in for a mount, because both keep a deleted directory.
TEST(LeadsToDeletedDirectoryTest, AMountKeepsTheDeletedDirectory) {
  const TempDir dir;
  std::filesystem::create_directory(dir / "d");
  const UniqueFd fd(open((dir / "d").c_str(), O_RDONLY | O_CLOEXEC));
  const std::filesystem::path mount = "/proc/self/fd/" + std::to_string(fd.get());
  EXPECT_FALSE(LeadsToDeletedDirectory(mount));
  std::filesystem::remove(dir / "d");
  if (std::filesystem::hard_link_count(mount) != 0)
    GTEST_SKIP() << "on this filesystem, a deleted directory keeps its links";
  EXPECT_TRUE(LeadsToDeletedDirectory(mount));
  EXPECT_FALSE(LeadsToDeletedDirectory(dir / "d"));
  std::filesystem::create_directory(dir / "d");
  EXPECT_TRUE(LeadsToDeletedDirectory(mount));
  EXPECT_FALSE(LeadsToDeletedDirectory(dir / "d"));
}

TEST(LeadsToDeletedDirectoryTest, ADirectoryThatIsBeingDeletedIsNoMount) {
  const TempDir dir;
  const std::filesystem::path path = dir / "d";
  std::atomic<bool> is_done = false;
  std::thread deleter([&] {
    for (int i = 0; i < 2000; ++i) {
      std::filesystem::create_directory(path);
      std::filesystem::remove(path);
    }
    is_done = true;
  });
  int mistakes = 0;
  while (!is_done) mistakes += LeadsToDeletedDirectory(path) ? 1 : 0;
  deleter.join();
  EXPECT_EQ(mistakes, 0);
}

TEST(IdentifyTest, AReplacedFileIsAnother) {
  const TempDir dir;
  dir.Write("f", "1");
  const auto before = Identify(dir / "f");
  ASSERT_THAT(AtomicWriteFile(dir / "f", "2"), IsOkAnd(true));
  EXPECT_NE(*Identify(dir / "f"), *before);
  EXPECT_THAT(Identify(dir / "g"), IsError(Code::kNotFound));
}

}  // namespace
}  // namespace ndp::os
