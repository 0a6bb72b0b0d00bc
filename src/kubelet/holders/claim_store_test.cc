// What is known of claims from `.ndp-claims` and from their CDI files.
#include "holders/claim_store.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <chrono>
#include <filesystem>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "holders/claim_files.h"
#include "holders/given_shares.h"
#include "testing/manual_clock.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::holders {
namespace {

class ClaimStoreTest : public testing::Test {
 protected:
  ClaimStoreTest() {
    dir_.Write("proc/sys/kernel/random/boot_id", "boot\n");
    std::filesystem::create_directory(dir_ / "plugins");
    settings_.common.host_root = dir_.path();
    settings_.plugin.socket_dir = dir_ / "plugins";
    settings_.cdi.spec_dir = dir_ / "cdi";
    claim_.boot_id = "boot";
    claim_.devices = {{.name = "gpu-0", .uuid = "GPU-0"}};
    Restart();
  }
  void Restart() {
    store_.reset();
    store_ = std::make_unique<ClaimStore>(context_, settings_);
    store_->Start();
    store_->Read();
  }
  void Prepare() {
    ASSERT_THAT(store_->Change([this](dra::State& state) {
      state.claims.push_back(claim_);
      return Status();
    }),
                IsOk());
    store_->Read();
  }
  // Two quick writes could otherwise result in the same inode and time.
  std::filesystem::path Write(std::string_view name, std::string_view text) {
    std::filesystem::path file = dir_.Write(name, text);
    modified_ -= std::chrono::hours(1);
    std::filesystem::last_write_time(file, modified_);
    return file;
  }
  void WriteCdiFile(std::string_view uid, const std::string& devices) {
    Write(ClaimFile("cdi", uid).string(), R"({"devices":[)" + devices + "]}");
  }
  const std::vector<dra::Claim>& claims() const { return store_->state().claims; }

  static constexpr const char* kFile = "plugins/.ndp-claims";
  TempDir dir_;
  std::filesystem::file_time_type modified_ = std::chrono::file_clock::now();
  config::Settings settings_;
  ManualClock clock_;
  metrics::Registry metrics_;
  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  os::DirectoryWatcher directories_{*loop_};
  const os::PartContext context_{*loop_, clock_, directories_, metrics_, [] {}};
  dra::Claim claim_{{"ns", "job", "uid"}};
  std::unique_ptr<ClaimStore> store_;
};

TEST_F(ClaimStoreTest, ANodeWithoutClaimsGetsNoFileAndARefusedChangeWritesNothing) {
  EXPECT_THAT(store_->Adopt(/*beside_driver=*/true), IsOk());
  EXPECT_THAT(store_->Change([this](dra::State& state) -> Status {
    state.claims.push_back(claim_);
    return Error(Code::kInvalidArgument, "refused");
  }),
              IsError(Code::kInvalidArgument));
  EXPECT_TRUE(claims().empty());
  EXPECT_FALSE(store_->trouble());
  EXPECT_FALSE(store_->exists() || std::filesystem::exists(dir_ / kFile));
}

TEST_F(ClaimStoreTest, ADeletedOrDamagedFileIsWrittenAgainWithAllThatWasKnown) {
  Prepare();
  for (const bool is_deleted : {true, false}) {
    std::filesystem::remove(dir_ / kFile);
    if (!is_deleted) Write(kFile, "{");
    store_->Read();
    Restart();
    EXPECT_EQ(claims(), std::vector{claim_}) << is_deleted;
  }
}

TEST_F(ClaimStoreTest, IfTheFileIsDamagedAtTheStartTheCdiFilesTellTheDevicesAndAmounts) {
  WriteCdiFile("uid", R"(
      {"name":"uid-gpu-0","annotations":{"gpu.nvidia.com/memory-mib":"1024"}},
      {"name":"uid-gpu-0.1","annotations":{"gpu.nvidia.com/memory-mib":"4294967295"}},
      {"name":"uid-gpu-1","annotations":{"gpu.nvidia.com/memory-mib":"4294967296"}},
      {"name":"uid-gpu-2"},
      {"name":"other-gpu-3"})");
  WriteCdiFile("not a UID", "");
  dir_.Write("cdi/k8s.gpu.nvidia.com-claim_unfinished.tmp", "{}");
  dir_.Write("cdi/k8s.net.nvidia.com-claim_foreign.yaml", "{}");
  Write(kFile, "{");
  Restart();
  EXPECT_TRUE(store_->known());
  ASSERT_EQ(claims().size(), 1U);
  const std::vector<dra::ClaimDevice> wanted = {{.name = "gpu-0", .memory_mib = 1024},
                                                {.name = "gpu-0", .memory_mib = 4294967295},
                                                {.name = "gpu-1"},
                                                {.name = "gpu-2"}};
  EXPECT_EQ(claims()[0].devices, wanted);
}

TEST_F(ClaimStoreTest, AFileOfALaterReleaseIsReportedAndLeftAlone) {
  const std::string later = R"({"version":2})";
  WriteCdiFile("uid", R"({"name":"uid-gpu-0"})");
  Write(kFile, later);
  Restart();
  EXPECT_FALSE(store_->known());
  EXPECT_TRUE(store_->trouble());
  EXPECT_EQ(claims().size(), 1U);
  EXPECT_FALSE(store_->Change([](dra::State&) { return Status(); }).ok());
  EXPECT_EQ(dir_.Read(kFile), later);
}

TEST_F(ClaimStoreTest, AChangeKeepsTheClaimsThatAnotherInstanceHasAdded) {
  ClaimStore other(context_, settings_);
  other.Start();
  Prepare();
  EXPECT_THAT(other.Change([](dra::State&) { return Status(); }), IsOk());
  EXPECT_EQ(other.state().claims, std::vector{claim_});
}

TEST_F(ClaimStoreTest, OurClaimsAreDoubtedOnlyBesideAnotherDriver) {
  Prepare();
  WriteCdiFile("theirs", R"({"name":"theirs-gpu-1"})");
  for (const bool beside_driver : {false, true}) {
    ASSERT_THAT(store_->Adopt(beside_driver), IsOk());
    ASSERT_EQ(claims().size(), 2U);
    EXPECT_EQ(claims()[0].in_doubt, beside_driver);
    EXPECT_FALSE(claims()[1].in_doubt);
  }
}

// The claim has one replica.
class GivenSharesTest : public ClaimStoreTest {
 protected:
  GivenSharesTest() { claim_.devices[0].name = "gpu-0-share-1"; }
  void Give(bool pipe) {
    const std::string mount = pipe ? R"({"containerPath":"/mps/nvidia.com/gpu/pipe"})" : "";
    WriteCdiFile("uid",
                 R"({"name":"uid-gpu-0-share-1","containerEdits":{"mounts":[)" + mount + "]}}");
  }
  std::optional<std::string> Pipe() {
    shares_.Read(settings_, {.claims = {claim_}}, "boot");
    return shares_.PipeOf(claim_, 0, "boot");
  }

  GivenShares shares_;
};

TEST_F(GivenSharesTest, TheLossOfAPipeIsRememberedAndStored) {
  Prepare();
  for (const bool pipe : {false, true}) {
    Give(pipe);
    EXPECT_EQ(Pipe(), pipe ? "nvidia.com/gpu" : "");
    EXPECT_FALSE(shares_.HasLostPipe(claim_, 0));
  }
  for (const bool pipe : {false, true}) {
    Give(pipe);
    EXPECT_EQ(Pipe(), pipe ? "nvidia.com/gpu" : "");
    EXPECT_TRUE(shares_.HasLostPipe(claim_, 0));
  }
  shares_.SaveLostPipes(*store_);
  Restart();
  GivenShares later;
  later.Read(settings_, store_->state(), "boot");
  EXPECT_TRUE(later.HasLostPipe(claim_, 0));
  later.Read(settings_, store_->state(), "next boot");
  EXPECT_FALSE(later.HasLostPipe(claim_, 0));
}

TEST_F(GivenSharesTest, TheLastContentOfADamagedOrDeletedFileCounts) {
  Give(/*pipe=*/true);
  EXPECT_EQ(Pipe(), "nvidia.com/gpu");
  const std::filesystem::path file = Write(ClaimFile("cdi", "uid").string(), "{");
  EXPECT_EQ(Pipe(), "nvidia.com/gpu");
  std::filesystem::remove(file);
  EXPECT_EQ(Pipe(), "nvidia.com/gpu");
}

TEST_F(GivenSharesTest, WithoutItsCdiFileAClaimHasWhatMpsWasToldOfIt) {
  dir_.Write("plugins/.ndp-holders", R"({"version":1,"bootId":"boot","holders":[
      {"uid":"uid","gpu":"GPU-0","pipe":""},
      {"uid":"uid","gpu":"GPU-1","pipe":"nvidia.com/gpu"},
      {"uid":"other","gpu":"GPU-0","pipe":"nvidia.com/gpu"}]})");
  EXPECT_EQ(Pipe(), "");
  shares_ = {};
  claim_.devices[0].lost_pipe = true;
  EXPECT_EQ(Pipe(), std::nullopt) << "MPS is told that it has none, even if it has one again";
}

TEST_F(GivenSharesTest, OnlyClaimsOfThisBootWithoutAdminAccessCountAsLackingAPipe) {
  EXPECT_EQ(Pipe(), std::nullopt) << "a replica that is being prepared";
  claim_.devices[0].name = "gpu-0";
  EXPECT_EQ(Pipe(), "");
  EXPECT_EQ(shares_.PipeOf(claim_, 0, "next boot"), std::nullopt);
  claim_.devices[0].admin_access = true;
  EXPECT_EQ(Pipe(), std::nullopt);
}

}  // namespace
}  // namespace ndp::holders
