#include "os/file_snapshot.h"

#include <gtest/gtest.h>
#include <sys/prctl.h>

#include <array>
#include <thread>
#include <tuple>

#include "os/host_fs.h"
#include "testing/temp_dir.h"

namespace ndp::os {
namespace {

// A snapshot does not trust files that were written a moment ago.
bool RecordUntilReliable(FileSnapshot& snapshot, const std::function<void()>& search) {
  for (int tries = 0; tries < 1000; ++tries) {
    snapshot.Record(search);
    if (!snapshot.MayHaveChanged()) return true;
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  return false;
}

TEST(FileSnapshotTest, OnlyWhatTheSearchAccessedCounts) {
  const struct {
    const char* written;
    bool counts;
  } rows[] = {
      {"run/read", true}, {"run/missing", true}, {"listed/new", true}, {"run/other", false}};
  for (const auto& row : rows) {
    const TempDir dir;
    dir.Write("run/read", "old");
    dir.Write("listed/old", "old");
    const HostFs files(dir.path());
    FileSnapshot snapshot;
    EXPECT_TRUE(snapshot.MayHaveChanged());
    ASSERT_TRUE(RecordUntilReliable(snapshot, [&] {
      EXPECT_TRUE(files.IsDirectory("/run") && files.Read("/run/read").ok() &&
                  !files.Read("/run/missing").ok() && files.List("/listed").ok());
    }));
    EXPECT_FALSE(files.Exists("/run/other"));
    dir.Write(row.written, "new");
    EXPECT_EQ(snapshot.MayHaveChanged(), row.counts) << row.written;
  }
}

TEST(FileSnapshotTest, FilesOfTheKernelAreComparedByContent) {
  FileSnapshot snapshot;
  ASSERT_TRUE(
      RecordUntilReliable(snapshot, [] { std::ignore = HostFs().Read("/proc/self/comm"); }));
  std::array<char, 16> name{};
  prctl(PR_GET_NAME, name.data());
  prctl(PR_SET_NAME, "another");
  EXPECT_TRUE(snapshot.MayHaveChanged());
  prctl(PR_SET_NAME, name.data());
}

TEST(FileSnapshotTest, ASearchWithAFailedReadIsRepeated) {
  const TempDir dir;
  FileSnapshot snapshot;
  snapshot.Record([&] { EXPECT_FALSE(HostFs(dir.path()).Read("/").ok()); });
  EXPECT_TRUE(snapshot.MayHaveChanged());
}

}  // namespace
}  // namespace ndp::os
