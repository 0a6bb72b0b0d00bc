#include "deviceplugin/registration.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "instances/socket_name.h"
#include "testing/manual_clock.h"

namespace ndp::deviceplugin {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::SizeIs;
using namespace std::chrono_literals;

const Status kOk;

// The directory and the kubelet.
class FakeHost final : public Registration::Host {
 public:
  Status EnsureSocket(const std::string& endpoint) override {
    if (!directory) return Error(Code::kNotFound, "no such directory");
    if (!files.contains(endpoint)) ++made;
    files.insert(endpoint);
    return {};
  }
  void RemoveSocket(const std::string& endpoint) override { files.erase(endpoint); }
  Result<os::FileIdentity> Connect() override {
    ++connects;
    if (!kubelet) return Error(Code::kUnavailable, "connection refused");
    return *kubelet;
  }
  void Register(const std::string& endpoint) override {
    EXPECT_TRUE(files.contains(endpoint)) << "serve first, register second";
    registers.push_back(endpoint);
  }
  void CancelRegister(const std::string& endpoint) override { cancelled.push_back(endpoint); }
  void Resend() override { ++resends; }

  bool directory = true;
  std::optional<os::FileIdentity> kubelet;
  std::set<std::string> files;
  std::vector<std::string> registers;
  std::vector<std::string> cancelled;
  int made = 0;
  int connects = 0;
  int resends = 0;
};

class RegistrationTest : public ::testing::Test {
 protected:
  static os::FileIdentity Inode(std::uint64_t inode) { return {.device = 1, .inode = inode}; }

  // The kubelet has made its socket.
  void KubeletUp(std::uint64_t inode = 7) {
    host_.kubelet = Inode(inode);
    registration_.OnKubeletSocket(Inode(inode));
  }
  std::string Registered() {
    const std::string endpoint = host_.registers.back();
    registration_.OnRegistered(endpoint, kOk);
    registration_.OnStreamOpened(endpoint, ++stream_);
    return endpoint;
  }
  std::string Up() {
    host_.kubelet = Inode(7);
    registration_.Start();
    return Registered();
  }
  void Advance(Duration by) {
    const MonoTime end = clock_.Now() + by;
    while (registration_.next() && *registration_.next() <= end) {
      clock_.Advance(std::max(Duration::zero(), *registration_.next() - clock_.Now()));
      registration_.OnTime();
    }
    clock_.Advance(end - clock_.Now());
  }

  ManualClock clock_;
  FakeHost host_;
  Registration registration_{host_, clock_, {.resource = "nvidia.com/gpu", .seed = 1}};
  std::uint64_t stream_ = 0;
};

TEST_F(RegistrationTest, ServesThenRegisters) {
  const std::string endpoint = Up();
  EXPECT_TRUE(instances::ServesResource(endpoint, "nvidia.com/gpu"));
  EXPECT_TRUE(instances::IsRegistrationSocket(endpoint));
  EXPECT_THAT(host_.files, ElementsAre(endpoint));
  EXPECT_TRUE(registration_.state().registered);
  EXPECT_EQ(registration_.state().registrations, 1U);
}

TEST_F(RegistrationTest, RegisterAloneIsNotRegisteredWithoutAStream) {
  host_.kubelet = Inode(7);
  registration_.Start();
  registration_.OnRegistered(host_.registers.back(), kOk);
  EXPECT_FALSE(registration_.state().registered);
  Advance(Registration::kStreamWithin);
  EXPECT_THAT(host_.registers, SizeIs(2));
}

TEST_F(RegistrationTest, AKubeletThatOpensNoStreamIsAskedLessAndLessOften) {
  host_.kubelet = Inode(7);
  registration_.Start();
  for (const MonoTime begin = clock_.Now(); clock_.Now() - begin < 10min; Advance(1s)) {
    registration_.OnRegistered(host_.registers.back(), kOk);
  }
  EXPECT_LT(host_.registers.size(), 30U);
  registration_.OnRegistered(host_.registers.back(), kOk);
  registration_.OnStreamOpened(host_.registers.back(), 1);
  EXPECT_TRUE(registration_.state().registered);
}

// The kubelet has noticed the end of the other instance after our Register, and has closed our
// connection.
TEST_F(RegistrationTest, WithoutAStreamAfterAPeersEndItRegistersAgainSoon) {
  Up();
  Advance(Registration::kStable);
  registration_.OnPeerEnded(clock_.Wall());
  registration_.OnRegistered(host_.registers.back(), kOk);
  EXPECT_THAT(host_.registers, SizeIs(2));
  Advance(Registration::kStreamAfterPeer);
  EXPECT_THAT(host_.registers, SizeIs(3));
  Registered();
  EXPECT_TRUE(registration_.state().registered);
}

// The kubelet closes our connection instead of the other one during our Register. Only the first
// failure is caused by that.
TEST_F(RegistrationTest, AFailureWhenAPeerEndsIsRetriedAtOnceButOnlyOnce) {
  Up();
  const Error closed(Code::kUnavailable, "GetDevicePluginOptions: CANCELLED");
  registration_.OnPeerEnded(clock_.Wall());
  registration_.OnRegistered(host_.registers.back(), closed);
  EXPECT_THAT(host_.registers, SizeIs(3));
  registration_.OnRegistered(host_.registers.back(), closed);
  EXPECT_THAT(host_.registers, SizeIs(3));
  Advance(2 * Registration::kFirstDelay);
  EXPECT_THAT(host_.registers, SizeIs(4));
  // The same after recent losses.
  Registered();
  registration_.OnPeerEnded(clock_.Wall());
  registration_.OnRegistered(host_.registers.back(), kOk);
  EXPECT_THAT(host_.registers, SizeIs(5));
  Advance(Registration::kStreamAfterPeer);
  EXPECT_THAT(host_.registers, SizeIs(6));
}

TEST_F(RegistrationTest, TheStreamMayComeBeforeTheAnswer) {
  host_.kubelet = Inode(7);
  registration_.Start();
  registration_.OnStreamOpened(host_.registers.back(), 1);
  EXPECT_FALSE(registration_.state().registered);
  registration_.OnRegistered(host_.registers.back(), kOk);
  EXPECT_TRUE(registration_.state().registered);
}

TEST_F(RegistrationTest, WaitsForAKubeletWithGrowingDelaysAndKeepsItsSocket) {
  registration_.Start();
  Advance(4ms);  // tried at 0, 1 and 3 ms
  EXPECT_EQ(host_.connects, 3);
  const auto files = host_.files;
  Advance(60s);
  EXPECT_LT(host_.connects, 30);
  EXPECT_EQ(host_.files, files) << "an unused name stays";
  EXPECT_THAT(host_.registers, IsEmpty());
  // No delay when it appears.
  KubeletUp();
  EXPECT_THAT(host_.registers, SizeIs(1));
}

// The file is there between the kubelet's bind and its listen.
TEST_F(RegistrationTest, TriesAgainInAMillisecondWhenTheKubeletDoesNotListenYet) {
  registration_.Start();
  Advance(60s);
  registration_.OnKubeletSocket(Inode(7));
  host_.kubelet = Inode(7);
  Advance(1ms);
  EXPECT_THAT(host_.registers, SizeIs(1));
}

TEST_F(RegistrationTest, TheDelayDoesNotGrowWhileTheKubeletsSocketIsNew) {
  const auto bind = [this] {
    host_.kubelet.reset();
    registration_.OnKubeletSocket({.modified_ns = clock_.Wall().time_since_epoch().count()});
  };
  registration_.Start();
  bind();
  Advance(40ms);
  host_.kubelet = Inode(7);
  Advance(1ms);
  EXPECT_THAT(host_.registers, SizeIs(1));

  // This kubelet has crashed before it listened.
  bind();
  Advance(1min);
  const int connects = host_.connects;
  Advance(1min);
  EXPECT_LT(host_.connects - connects, 30);
}

TEST_F(RegistrationTest, WaitsForAMissingDirectory) {
  host_.directory = false;
  host_.kubelet = Inode(7);
  registration_.Start();
  Advance(10s);
  EXPECT_EQ(host_.connects, 0) << "nothing is served, so nothing is registered";
  EXPECT_EQ(registration_.state().last_error, "no such directory");
  host_.directory = true;
  Advance(Registration::kLongestDelay);
  EXPECT_THAT(host_.registers, SizeIs(1));
}

TEST_F(RegistrationTest, AfterALostStreamItRegistersAtOnceWithANewPath) {
  const std::string first = Up();
  registration_.OnStreamEnded(first, stream_);
  ASSERT_THAT(host_.registers, SizeIs(2));
  EXPECT_NE(host_.registers[1], first) << "a path belongs to one registration";
  EXPECT_THAT(host_.files, ElementsAre(host_.registers[1])) << "the old one has no streams left";
}

TEST_F(RegistrationTest, RepeatedLossesBackOff) {
  Up();
  registration_.OnStreamEnded(host_.registers.back(), stream_);  // answered at once
  Registered();
  registration_.OnStreamEnded(host_.registers.back(), stream_);
  EXPECT_THAT(host_.registers, SizeIs(2));
  Advance(39ms);
  EXPECT_THAT(host_.registers, SizeIs(2)) << "50 ms less a fifth";
  Advance(21ms);
  EXPECT_THAT(host_.registers, SizeIs(3));
  for (int i = 0; i < 20; ++i) {
    Registered();
    registration_.OnStreamEnded(host_.registers.back(), stream_);
    Advance(6s);
    ASSERT_THAT(host_.registers, SizeIs(4 + i)) << "never longer than 5 s and a fifth";
  }
  // After a registration that has lasted, the next loss has no delay.
  Registered();
  Advance(Registration::kStable);
  const std::size_t before = host_.registers.size();
  registration_.OnStreamEnded(host_.registers.back(), stream_);
  EXPECT_THAT(host_.registers, SizeIs(before + 1));
}

// Up to 1.36 the kubelet closes our stream when that of an older instance ends.
TEST_F(RegistrationTest, AStreamThatEndedWhileRegisteringIsALoss) {
  host_.kubelet = Inode(7);
  registration_.Start();
  const std::string first = host_.registers.back();
  registration_.OnStreamOpened(first, 1);
  registration_.OnStreamEnded(first, 1);
  EXPECT_THAT(host_.registers, SizeIs(1)) << "the answer decides";
  registration_.OnRegistered(first, kOk);
  EXPECT_THAT(host_.registers, SizeIs(2));
  EXPECT_FALSE(host_.files.contains(first));
}

TEST_F(RegistrationTest, ARefusedRegisterIsTriedAgainWithANewPath) {
  host_.kubelet = Inode(7);
  registration_.Start();
  const std::string first = host_.registers.back();
  registration_.OnRegistered(first, Error(Code::kInternal, "device plugin already connected"));
  EXPECT_THAT(host_.files, IsEmpty()) << "its path is never used again";
  EXPECT_EQ(registration_.state().last_error, "device plugin already connected");
  Advance(61ms);
  ASSERT_THAT(host_.registers, SizeIs(2));
  EXPECT_NE(host_.registers[1], first);
  Registered();
  EXPECT_EQ(registration_.state().last_error, "");
}

TEST_F(RegistrationTest, AStreamOutweighsADeadlineOfRegister) {
  host_.kubelet = Inode(7);
  registration_.Start();
  registration_.OnStreamOpened(host_.registers.back(), 1);
  registration_.OnRegistered(host_.registers.back(), Error(Code::kDeadlineExceeded, "deadline"));
  EXPECT_TRUE(registration_.state().registered);
  EXPECT_THAT(host_.registers, SizeIs(1));
}

// The kubelet empties its directory, and then makes its socket.
TEST_F(RegistrationTest, AKubeletRestartRegistersAtOnceAndOldStreamsAreServedUntilTheyEnd) {
  const std::string first = Up();
  host_.files.clear();
  registration_.OnSocketVanished(first);
  EXPECT_THAT(host_.files, ElementsAre(first));
  KubeletUp(8);
  ASSERT_THAT(host_.registers, SizeIs(2));
  EXPECT_TRUE(host_.files.contains(first)) << "its stream is not known to have ended";
  registration_.OnStreamEnded(first, stream_);
  EXPECT_THAT(host_.files, ElementsAre(host_.registers[1]));
  EXPECT_THAT(host_.registers, SizeIs(2)) << "an old path's end is no loss";
}

TEST_F(RegistrationTest, OwnSocketIsPutBackWhileRegisterHangs) {
  host_.kubelet = Inode(7);
  registration_.Start();
  host_.files.clear();
  registration_.OnSocketVanished(host_.registers.back());
  EXPECT_THAT(host_.files, ElementsAre(host_.registers.back()));
  EXPECT_THAT(host_.registers, SizeIs(1));
}

TEST_F(RegistrationTest, ARemovedSocketIsFoundBeforeRegisterAndByThePoll) {
  registration_.Start();
  host_.files.clear();
  KubeletUp();
  Registered();  // FakeHost::Register checks the file
  host_.files.clear();
  registration_.CheckSockets();
  EXPECT_THAT(host_.files, SizeIs(1));
}

TEST_F(RegistrationTest, APutBackThatFailsIsTriedAgain) {
  const std::string first = Up();
  host_.files.clear();
  host_.directory = false;
  registration_.OnSocketVanished(first);
  host_.directory = true;
  Advance(1ms);
  EXPECT_THAT(host_.files, ElementsAre(first));
}

TEST_F(RegistrationTest, ANewKubeletEndsAHangingRegister) {
  host_.kubelet = Inode(7);
  registration_.Start();
  const std::string first = host_.registers.back();
  KubeletUp(8);
  EXPECT_THAT(host_.cancelled, ElementsAre(first));
  ASSERT_THAT(host_.registers, SizeIs(2));
  EXPECT_TRUE(host_.files.contains(first)) << "its call is not answered yet";
  registration_.OnRegistered(first, Error(Code::kUnavailable, "cancelled"));
  EXPECT_FALSE(host_.files.contains(first));
  Registered();
  EXPECT_TRUE(registration_.state().registered);
}

TEST_F(RegistrationTest, TheSameKubeletSocketSeenAgainChangesNothing) {
  Up();
  registration_.OnKubeletSocket(Inode(7));
  EXPECT_THAT(host_.registers, SizeIs(1));
}

TEST_F(RegistrationTest, OtherClientsStreamsNeitherKeepNorEndTheRegistration) {
  const std::string first = Up();
  const std::uint64_t kubelets = stream_;
  registration_.OnStreamOpened(first, 100);
  registration_.OnStreamEnded(first, 100);
  EXPECT_TRUE(registration_.state().registered);
  registration_.OnStreamOpened(first, 101);
  registration_.OnStreamEnded(first, kubelets);
  EXPECT_THAT(host_.registers, SizeIs(2));
  EXPECT_TRUE(host_.files.contains(first)) << "until its last stream ends";
  registration_.OnStreamEnded(first, 101);
  EXPECT_FALSE(host_.files.contains(first));
}

TEST_F(RegistrationTest, TheListIsSentAgainAfterAMinuteAndWhenAPeerEnds) {
  Up();
  registration_.OnPeerEnded(clock_.Wall() - 1h);
  EXPECT_EQ(host_.resends, 1);
  Advance(Registration::kResendAfter);
  EXPECT_EQ(host_.resends, 2);
  Advance(1h);
  EXPECT_EQ(host_.resends, 2) << "an idle registration asks for no wake-up";
  EXPECT_FALSE(registration_.next());
}

TEST_F(RegistrationTest, RegistersAgainIfANewerInstanceEnds) {
  Up();
  const auto before = host_.registers.size();
  registration_.OnPeerEnded(clock_.Wall() + 1s);
  EXPECT_EQ(host_.registers.size(), before + 1);
  EXPECT_EQ(host_.resends, 0);
}

// It may have registered after us.
TEST_F(RegistrationTest, RegistersAgainIfANewerInstanceEndsDuringRegister) {
  KubeletUp();
  registration_.Start();
  registration_.OnPeerEnded(clock_.Wall());
  EXPECT_THAT(host_.registers, SizeIs(1)) << "Register is not answered yet";
  Registered();
  EXPECT_THAT(host_.registers, SizeIs(2));
  Registered();
  EXPECT_THAT(host_.registers, SizeIs(2));
  EXPECT_TRUE(registration_.state().registered);
}

TEST_F(RegistrationTest, WithoutAKubeletItServesWithAFixedName) {
  Registration registration(host_, clock_, {.resource = "nvidia.com/gpu", .with_kubelet = false});
  host_.kubelet = Inode(7);
  registration.Start();
  registration.OnKubeletSocket(Inode(8));
  EXPECT_THAT(host_.files, ElementsAre("nvidia-gpu.sock"));
  EXPECT_EQ(host_.connects, 0);
  EXPECT_FALSE(registration.state().wanted);
  host_.files.clear();
  registration.OnSocketVanished("nvidia-gpu.sock");
  EXPECT_THAT(host_.files, SizeIs(1));
}

TEST_F(RegistrationTest, ARetiringResourceKeepsItsStreamsButDoesNotRegister) {
  const std::string first = Up();
  registration_.Cease();
  KubeletUp(8);
  EXPECT_THAT(host_.registers, SizeIs(1));
  EXPECT_THAT(host_.files, ElementsAre(first));
  EXPECT_FALSE(registration_.next());
}

TEST_F(RegistrationTest, StopRemovesEverySocket) {
  Up();
  KubeletUp(8);
  ASSERT_THAT(host_.files, SizeIs(2));
  registration_.Stop();
  EXPECT_THAT(host_.files, IsEmpty());
  EXPECT_THAT(host_.cancelled, SizeIs(1));
  registration_.OnStreamEnded(host_.registers.front(), stream_);
  registration_.OnRegistered(host_.registers.back(), kOk);
  registration_.CheckSockets();
  KubeletUp(9);
  EXPECT_THAT(host_.files, IsEmpty());
  EXPECT_THAT(host_.registers, SizeIs(2));
}

}  // namespace
}  // namespace ndp::deviceplugin
