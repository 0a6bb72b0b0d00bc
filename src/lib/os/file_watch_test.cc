#include "os/file_watch.h"

#include <gtest/gtest.h>

#include <fstream>

#include "testing/temp_dir.h"

namespace ndp::os {
namespace {
namespace fs = std::filesystem;
using namespace std::chrono_literals;

class FileWatchTest : public testing::Test {
 protected:
  void Write(const fs::path& path, const std::string& text) { std::ofstream(path) << text; }

  // Counts the callbacks until the first one, or for the time `most`.
  int RunUntilChanged(const fs::path& file, const std::function<void()>& act, Duration most = 5s) {
    int changes = 0;
    const FileWatch watch(*loop_, directories_, file, [&] {
      ++changes;
      loop_->Stop();
    });
    loop_->Post([&] { act(); });
    auto limit = loop_->After(most, [&] { loop_->Stop(); });
    loop_->Run();
    return changes;
  }

  TempDir directory_;
  std::unique_ptr<EventLoop> loop_ = *EventLoop::Create();
  DirectoryWatcher directories_{*loop_};
};

TEST_F(FileWatchTest, SeesARename) {
  Write(directory_ / "a.yaml", "old");
  EXPECT_EQ(RunUntilChanged(directory_ / "a.yaml",
                            [&] {
                              Write(directory_ / "new", "new");
                              fs::rename(directory_ / "new", directory_ / "a.yaml");
                            }),
            1);
}

TEST_F(FileWatchTest, SeesASwappedConfigMapDirectory) {
  fs::create_directories(directory_ / "..1");
  fs::create_directories(directory_ / "..2");
  Write(directory_ / "..1/config.yaml", "old");
  Write(directory_ / "..2/config.yaml", "new");
  fs::create_directory_symlink("..1", directory_ / "..data");
  fs::create_symlink("..data/config.yaml", directory_ / "config.yaml");
  EXPECT_EQ(RunUntilChanged(directory_ / "config.yaml",
                            [&] {
                              fs::create_directory_symlink("..2", directory_ / "..tmp");
                              fs::rename(directory_ / "..tmp", directory_ / "..data");
                            }),
            1);
}

TEST_F(FileWatchTest, TheSameContentIsNotAChange) {
  Write(directory_ / "a.yaml", "same");
  EXPECT_EQ(RunUntilChanged(
                directory_ / "a.yaml", [&] { Write(directory_ / "a.yaml", "same"); }, 200ms),
            0);
}

// SIGHUP reads the new file, and the old one is back before the watch compares them.
TEST_F(FileWatchTest, AfterAnUpdateTheOldContentIsAChange) {
  Write(directory_ / "a.yaml", "old");
  int changes = 0;
  FileWatch watch(*loop_, directories_, directory_ / "a.yaml", [&] {
    ++changes;
    loop_->Stop();
  });
  Write(directory_ / "a.yaml", "new");
  watch.Update();
  Write(directory_ / "a.yaml", "old");
  const auto limit = loop_->After(5s, [&] { loop_->Stop(); });
  loop_->Run();
  EXPECT_EQ(changes, 1);
}

TEST_F(FileWatchTest, AFileThatAppearsOrGoesIsAChange) {
  EXPECT_EQ(RunUntilChanged(directory_ / "a.yaml", [&] { Write(directory_ / "a.yaml", "x"); }), 1);
  EXPECT_EQ(RunUntilChanged(directory_ / "a.yaml", [&] { fs::remove(directory_ / "a.yaml"); }), 1);
}

}  // namespace
}  // namespace ndp::os
