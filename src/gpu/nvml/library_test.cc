#include "nvml/library.h"

#include <unistd.h>

#include <fstream>
#include <thread>

#include "nvml/dl_driver.h"
#include "testing/result_matchers.h"

namespace ndp::nvml {
namespace {
using testing::AllOf;
using testing::HasSubstr;
namespace fs = std::filesystem;

class LibraryTest : public testing::Test {
 protected:
  LibraryTest()
      : root_(fs::path(testing::TempDir()) /
              (std::string(testing::UnitTest::GetInstance()->current_test_info()->name()) + "-" +
               std::to_string(::getpid()))) {
    fs::remove_all(root_);
    fs::create_directories(root_ / "usr/lib64");
  }
  ~LibraryTest() override { fs::remove_all(root_); }
  fs::path root_;
};

TEST_F(LibraryTest, FindsTheVersionedFileBehindTheLink) {
  std::ofstream(root_ / "usr/lib64/libnvidia-ml.so.570.86.15") << "x";
  fs::create_symlink("libnvidia-ml.so.570.86.15", root_ / "usr/lib64/libnvidia-ml.so.1");
  EXPECT_EQ(FindLibrary(root_), fs::canonical(root_) / "usr/lib64/libnvidia-ml.so.570.86.15");
}

TEST_F(LibraryTest, AnAbsoluteLinkIsFirstSearchedUnderTheRoot) {
  fs::create_directories(root_ / "opt/nvidia");
  std::ofstream(root_ / "opt/nvidia/ml.so") << "x";
  fs::create_symlink("/opt/nvidia/ml.so", root_ / "usr/lib64/libnvidia-ml.so.1");
  EXPECT_EQ(FindLibrary(root_), fs::canonical(root_) / "opt/nvidia/ml.so");
}

TEST_F(LibraryTest, ALinkMayNameTheRootItself) {
  std::ofstream(root_ / "ml.so") << "x";
  fs::create_symlink(root_ / "ml.so", root_ / "usr/lib64/libnvidia-ml.so.1");
  EXPECT_EQ(FindLibrary(root_), fs::canonical(root_) / "ml.so");
}

TEST_F(LibraryTest, IfItIsMissingTheErrorHasTheRootAndTheLoadersText) {
  EXPECT_THAT(DlLoader(root_).Open(),
              IsErrorThat(Code::kNotFound,
                          AllOf(HasSubstr(root_.string()), HasSubstr("driver was not found"),
                                HasSubstr("cannot open shared object file"))));
}

TEST_F(LibraryTest, AFileThatIsNotALibraryIsAnError) {
  std::ofstream(root_ / "usr/lib64/libnvidia-ml.so.1") << "not an ELF file";
  EXPECT_THAT(DlLoader(root_).Open(), IsErrorThat(Code::kNotFound, HasSubstr("file too short")));
}

TEST_F(LibraryTest, AnOldDriverIsOpenedWithoutFlagsAndWatchedForXidsAlone) {
  fs::copy_file(NDP_OLD_NVML, root_ / "usr/lib64/libnvidia-ml.so.1");
  auto driver = DlLoader(root_).Open();
  ASSERT_THAT(driver, IsOk());
  auto events = (*driver)->OpenEvents();
  ASSERT_TRUE(events) << events.error().Message();
  EXPECT_EQ((*events)->Register("0000:07:00.0", kEventXid | kEventRecoveryAction), kEventXid);
}

TEST_F(LibraryTest, AbandoningASessionEndsTheQueriesOfAnotherThreadAndOfNoOtherSession) {
  fs::copy_file(NDP_OLD_NVML, root_ / "usr/lib64/libnvidia-ml.so.1");
  DlLoader loader(root_);
  const auto old = loader.Open(), next = loader.Open();
  ASSERT_THAT(old, IsOk());
  ASSERT_THAT(next, IsOk());
  const auto answers = [](Driver& driver) {
    auto events = driver.OpenEvents();
    return events && (*events)->Register("0000:07:00.0", kEventXid) == kEventXid;
  };
  ASSERT_TRUE(answers(**old));
  std::thread worker([&] {
    while (answers(**old)) std::this_thread::yield();
  });
  (*old)->Abandon();
  worker.join();
  EXPECT_FALSE(answers(**old));
  EXPECT_TRUE(answers(**next));
}

}  // namespace
}  // namespace ndp::nvml
