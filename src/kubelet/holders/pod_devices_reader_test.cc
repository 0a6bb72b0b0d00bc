#include "holders/pod_devices_reader.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <fstream>
#include <vector>

#include "os/unix_socket.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::holders {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using namespace std::chrono_literals;
namespace fs = std::filesystem;

constexpr const char* kResource = "nvidia.com/gpu";

class PodDevicesReaderTest : public testing::Test {
 protected:
  PodDevicesReaderTest()
      : loop_(*os::EventLoop::Create()),
        reader_(
            *loop_,
            [this](bool, PodDevicesReader::Answer answer) { asked_.push_back(std::move(answer)); },
            [](const auto&) { return PodTraces(); }, [this] { ++lists_; }, [this] { ++changes_; },
            1ms) {}

  // As the kubelet does: a new file each time.
  void Write(const std::string& id, const std::string& pod = "") {
    std::ofstream(directory_ / "new")
        << R"({"Data":{"PodDeviceEntries":[{"PodUID":")" << pod
        << R"(","ResourceName":"nvidia.com/gpu","DeviceIDs":{"0":[")" << id << R"("]}}]}})";
    fs::rename(directory_ / "new", directory_ / "kubelet_internal_checkpoint");
  }

  // Answers the next question, and runs the loop until that has been noticed.
  void AnswerNext(const Result<resources::PodDevices>& held) {
    reader_.AskWhile(true);
    ASSERT_EQ(asked_.size(), 1U);
    const int before = changes_;
    asked_.front()(held.ok() ? Result<rpc::PodList>(rpc::PodList{.devices = *held}) : held.error());
    asked_.clear();
    while (changes_ == before) loop_->RunOnce();
  }
  // A question whose timer is still running is not asked.
  void AnswerNextWhenAllowed(const Result<resources::PodDevices>& held) {
    while (asked_.empty()) {
      reader_.AskWhile(true);
      if (asked_.empty()) loop_->RunOnce();
    }
    AnswerNext(held);
  }

  const resources::PodDevices& Held() { return reader_.Read(directory_); }
  static resources::PodDevices Held(const std::string& id) {
    resources::PodDevices held;
    held.Add(kResource, id);
    return held;
  }

  TempDir temporary_;
  fs::path directory_ = temporary_.path();
  std::unique_ptr<os::EventLoop> loop_;
  std::vector<PodDevicesReader::Answer> asked_;
  int lists_ = 0;
  int changes_ = 0;
  PodDevicesReader reader_;
};

TEST_F(PodDevicesReaderTest, PodsAreCountedWithOneListInEachPoll) {
  const auto answer = [this](const Result<rpc::PodList>& list) {
    ASSERT_EQ(asked_.size(), 1U);
    asked_.front()(list);
    asked_.clear();
    bool is_done = false;
    loop_->Post([&is_done] { is_done = true; });
    while (!is_done) loop_->RunOnce();
  };
  Held();
  EXPECT_EQ(reader_.pod_count(), std::nullopt);
  reader_.CountPods();
  answer(rpc::PodList{.devices = {}, .pods = 7});
  reader_.CountPods();
  answer(Error(Code::kUnavailable, "no kubelet"));
  EXPECT_EQ(reader_.pod_count(), 7U);
  reader_.CountPods();
  answer(Error(Code::kUnavailable, "no kubelet"));
  EXPECT_EQ(reader_.pod_count(), 0U);
  EXPECT_EQ(changes_, 2);

  reader_.AskWhile(true);
  answer(rpc::PodList{.devices = {}, .pods = 8});
  reader_.CountPods();
  EXPECT_THAT(asked_, IsEmpty());
  EXPECT_EQ(reader_.pod_count(), 8U);
  reader_.CountPods();
  EXPECT_EQ(asked_.size(), 1U);
}

TEST_F(PodDevicesReaderTest, AnEventCountsEvenIfTheFileHasItsOldIdentity) {
  const fs::path file = directory_ / resources::kCheckpoint;
  Write("GPU-a");
  os::DirectoryWatcher directories(*loop_);
  PodDevicesReader reader(
      *loop_, nullptr, [](const auto&) { return PodTraces(); }, nullptr, [this] { ++changes_; });
  reader.Watch(directories, directory_);
  EXPECT_EQ(reader.Read(directory_).ResourceNames().size(), 1U);
  const auto modified = fs::last_write_time(file);
  fs::rename(file, directory_ / "new");
  Write("GPU-b");
  fs::last_write_time(file, modified);
  while (changes_ == 0) loop_->RunOnce();
  EXPECT_EQ(reader.Read(directory_), Held("GPU-b"));
}

TEST_F(PodDevicesReaderTest, NothingIsHeldBeforeTheKubeletHasWritten) {
  reader_.Read(directory_);
  EXPECT_THAT(Held().ResourceNames(), IsEmpty());
}

// The pod may have ended, or have the GPU in an init container.
TEST_F(PodDevicesReaderTest, APodThatAnswersLackHoldsItsDevicesUntilTheCheckpointDropsIt) {
  Write("GPU-0");
  Held();
  for (int i = 0; i < 3; ++i) AnswerNextWhenAllowed(Held("GPU-9"));
  EXPECT_EQ(Held(), Held("GPU-0"));
  EXPECT_EQ(lists_, 3);
  Write("GPU-9");
  EXPECT_EQ(Held(), Held("GPU-9"));
}

TEST_F(PodDevicesReaderTest, NoListIsRepeatedIfTheAnswerHasOneDeviceOfEachPod) {
  Write(R"(GPU-0","GPU-1)");
  Held();
  for (int i = 0; i < 3; ++i) AnswerNextWhenAllowed(Held("GPU-0"));
  EXPECT_TRUE(Held().Holds(kResource, "GPU-1"));
  EXPECT_EQ(lists_, 0);
}

TEST_F(PodDevicesReaderTest, AnAnswerOlderThanTheFileIsNotUsed) {
  Write("GPU-0", "uid-1");
  Held();
  reader_.AskWhile(true);
  Write("GPU-0", "uid-2");
  resources::PodDevices answer;
  answer.Add(kResource, "GPU-0", "default/first");
  AnswerNext(answer);
  EXPECT_THAT(reader_.names(), IsEmpty());
}

TEST_F(PodDevicesReaderTest, IfTheKubeletCannotBeAskedTheFileCounts) {
  Write("GPU-0");
  reader_.Read(directory_);
  for (int i = 0; i < 3; ++i) AnswerNextWhenAllowed(Error(Code::kNotFound, "no such file"));
  EXPECT_TRUE(Held().Holds(kResource, "GPU-0"));
  EXPECT_EQ(lists_, 3) << "the kubelet writes the file for each list";
}

TEST_F(PodDevicesReaderTest, TheKubeletIsAskedForTheNameOfANewPodAndWhetherItHasEnded) {
  Write("GPU-0", "uid-1");
  Held();
  reader_.AskWhile(false);
  EXPECT_THAT(asked_, IsEmpty()) << "the kubelet is busy with the pod's start";
  while (asked_.empty()) {
    loop_->RunOnce();
    reader_.AskWhile(false);
  }
  resources::PodDevices answer;
  answer.Add(kResource, "GPU-0", "default/trainer");
  answer.Add(kResource, "GPU-1", "default/other");
  asked_.front()(rpc::PodList{.devices = answer});
  asked_.clear();
  while (reader_.names().empty()) loop_->RunOnce();
  EXPECT_THAT(reader_.names(), ElementsAre(testing::Pair("uid-1", "default/trainer")));
  Write("GPU-0", "uid-1");
  Held();
  EXPECT_EQ(reader_.names().size(), 1U);
  EXPECT_EQ(lists_, 0);

  for (reader_.AskWhile(false); asked_.empty(); reader_.AskWhile(false)) loop_->RunOnce();
  asked_.front()(rpc::PodList());
  while (lists_ == 0) loop_->RunOnce();
  EXPECT_TRUE(Held().Holds(kResource, "GPU-0")) << "an answer is not enough to hand it out";
}

TEST_F(PodDevicesReaderTest, AFileThatCannotBeReadChangesNothing) {
  Write("GPU-0");
  reader_.Read(directory_);
  std::ofstream(directory_ / "kubelet_internal_checkpoint") << "{";
  reader_.Read(directory_);
  EXPECT_TRUE(Held().Holds(kResource, "GPU-0"));
  EXPECT_FALSE(reader_.known());
  ASSERT_EQ(reader_.conditions(config::Deployment::kNdp).size(), 1U);
  EXPECT_EQ(reader_.conditions(config::Deployment::kNdp)[0].reason, Reason::kCheckpointUnreadable);

  fs::remove(directory_ / "kubelet_internal_checkpoint");
  const auto socket = os::UnixSocketFile::Open(directory_ / "kubelet_internal_checkpoint", 0600);
  ASSERT_THAT(socket, IsOk());  // it cannot be opened as a file, not even by root
  EXPECT_TRUE(Held().Holds(kResource, "GPU-0"));
  EXPECT_EQ(reader_.conditions(config::Deployment::kNdp).size(), 1U);
}

TEST_F(PodDevicesReaderTest, ACheckpointThatCannotBeExaminedIsNotAbsent) {
  Write("GPU-0");
  reader_.Read(directory_);
  fs::create_symlink("loop", directory_ / "loop");
  EXPECT_TRUE(reader_.Read(directory_ / "loop").Holds(kResource, "GPU-0"));
  EXPECT_FALSE(reader_.known());
}

TEST_F(PodDevicesReaderTest, AFailedQueryIsReportedOnlyWhileDevicesWait) {
  Write("GPU-0");
  Held();
  AnswerNext(Error(Code::kNotFound, "no socket"));
  const std::vector<Condition> conditions = reader_.conditions(config::Deployment::kNdp);
  ASSERT_EQ(conditions.size(), 1U);
  EXPECT_EQ(conditions[0].reason, Reason::kPodsUnknown);
  EXPECT_THAT(conditions[0].message, testing::EndsWith("no socket"));
  reader_.AskWhile(false);
  EXPECT_THAT(reader_.conditions(config::Deployment::kNdp), IsEmpty());
}

TEST_F(PodDevicesReaderTest, HoldersAreKnownAgainWhenADamagedFileIsReplacedOrDeleted) {
  for (const bool is_replaced : {true, false}) {
    temporary_.Write(resources::kCheckpoint, "{");
    Held();
    EXPECT_FALSE(reader_.known());
    fs::remove(directory_ / resources::kCheckpoint);
    if (is_replaced) Write("GPU-0");
    EXPECT_EQ(Held().Holds(kResource, "GPU-0"), is_replaced);
    EXPECT_TRUE(reader_.known());
  }
}

}  // namespace
}  // namespace ndp::holders
