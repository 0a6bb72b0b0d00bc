// A resource's server and a kubelet, over real sockets in a temporary directory.
#include "deviceplugin/resource_server.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/socket.h>

#include <future>

#include "instances/socket_name.h"
#include "sim_kubelet/kubelet.h"
#include "sim_kubelet/plugin_connection.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::deviceplugin {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Pair;
using ::testing::SizeIs;
using ::testing::UnorderedElementsAre;
using namespace std::chrono_literals;

constexpr const char* kGpu = "nvidia.com/gpu";

std::shared_ptr<const ResourceView> Gpus(int healthy, int unhealthy = 0) {
  Resource resource{.name = kGpu};
  for (int i = 0; i < healthy + unhealthy; ++i) {
    const std::string id = "GPU-" + std::to_string(i);
    resource.units.push_back({.uuid = id, .index = std::to_string(i), .gpu = i});
    resource.devices.push_back({.id = id, .healthy = i < healthy, .numa_node = i});
  }
  return std::make_shared<ResourceView>(std::move(resource));
}

class ResourceServerTest : public ::testing::Test {
 protected:
  std::unique_ptr<ResourceServer> Serve(std::shared_ptr<const ResourceView> view) {
    return std::make_unique<ResourceServer>(
        std::move(view), options_,
        ResourceServer::Deps{.loop = *loop_, .clock = clock_, .metrics = metrics_});
  }
  // Starts the kubelet and a server with two GPUs.
  void StartBoth() {
    ASSERT_THAT(kubelet_.Start(), IsOk());
    server_ = Serve(Gpus(2));
  }
  void StartAndRegister() {
    StartBoth();
    ASSERT_TRUE(RegistersWith(2));
  }

  // Runs the loop until the condition is true. All that happens at the kubelet wakes the loop.
  bool Until(const std::function<bool()>& condition) { return RunUntil(*loop_, condition, 30s); }
  bool RegistersWith(int healthy) {
    return Until(
        [&] { return server_->state().registered && kubelet_.state().Healthy(kGpu) == healthy; });
  }

  // Another program that listens in the same directory.
  std::unique_ptr<os::UnixListener> Listen(const char* name, os::UnixListener::Accepted accepted) {
    return os::UnixListener::Open(*loop_, {.path = dir_ / name}, std::move(accepted)).value();
  }
  std::vector<std::string> Sockets() const {
    std::vector<std::string> names;
    for (const auto& entry : std::filesystem::directory_iterator(dir_.path())) {
      const std::string name = entry.path().filename();
      if (instances::IsRegistrationSocket(name)) names.push_back(name);
    }
    return names;
  }

  TempDir dir_;
  SystemClock clock_;
  metrics::Registry metrics_;
  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  sim::Kubelet kubelet_{{.directory = dir_.path(),
                         .on_event = [loop = loop_->poster()](const auto&) { loop.Post([] {}); }}};
  ResourceServer::Options options_{.socket_dir = dir_.path(),
                                   .kubelet_socket = dir_ / sim::kKubeletSocket};
  std::unique_ptr<ResourceServer> server_;
  os::DirectoryWatcher directories_{*loop_};
  std::unique_ptr<os::DirectoryWatch> watch_ =
      directories_.Watch(dir_.path(), [this](os::DirectoryChange change, std::string_view name) {
        if (server_) server_->OnDirectoryEvent(change, name);
      });
};

TEST_F(ResourceServerTest, RegistersAndSendsItsList) {
  StartAndRegister();
  const sim::Kubelet::State kubelet = kubelet_.state();
  EXPECT_THAT(kubelet.resources.at(kGpu).devices,
              ElementsAre(Pair("GPU-0", sim::Kubelet::Device{.numa_nodes = {0}}),
                          Pair("GPU-1", sim::Kubelet::Device{.numa_nodes = {1}})));
  EXPECT_THAT(kubelet.registrations, ElementsAre(server_->state().endpoint));
  EXPECT_THAT(metrics_.Text(), HasSubstr("ndp_registrations_total{resource=\"nvidia.com/gpu\"} 1"));
}

TEST_F(ResourceServerTest, AnswersCalls) {
  StartAndRegister();
  const auto allocated = kubelet_.Allocate(kGpu, {{"GPU-1", "GPU-0"}, {}});
  ASSERT_THAT(allocated, IsOk());
  ASSERT_EQ(allocated->container_responses_size(), 2);
  EXPECT_EQ(allocated->container_responses(0).envs().at("NVIDIA_VISIBLE_DEVICES"), "GPU-0,GPU-1");
  EXPECT_THAT(kubelet_.Prefer(kGpu, {"GPU-0", "GPU-1"}, {"GPU-1"}, 1),
              IsOkAnd(ElementsAre("GPU-1")));
  EXPECT_THAT(kubelet_.PreStart(kGpu, {"GPU-1"}), IsOk());

  EXPECT_THAT(kubelet_.Allocate(kGpu, {{"GPU-7"}}),
              IsErrorThat(Code::kNotFound, HasSubstr("GPU-7")));
  EXPECT_THAT(kubelet_.Prefer(kGpu, {"GPU-0"}, {}, 3),
              IsErrorThat(Code::kInvalidArgument, HasSubstr("asked for 3")));
}

TEST_F(ResourceServerTest, AnswersManyCallsAtOnce) {
  StartAndRegister();
  std::vector<std::future<bool>> calls;
  for (int i = 0; i < 32; ++i) {
    calls.push_back(
        std::async(std::launch::async, [&] { return kubelet_.Allocate(kGpu, {{"GPU-1"}}).ok(); }));
  }
  for (auto& call : calls) EXPECT_TRUE(call.get());
}

TEST_F(ResourceServerTest, SendsAListToAllStreamsIfItHasChanged) {
  StartAndRegister();
  ASSERT_THAT(kubelet_.OpenStream(kGpu, "other"), IsOk());
  ASSERT_TRUE(Until([&] { return server_->streams() == 2; }));
  server_->Update(Gpus(2));  // the same list
  server_->Update(Gpus(1, 1));
  EXPECT_TRUE(kubelet_.WaitUntil([](const auto& now) {
    return now.Healthy(kGpu) == 1 && now.lists == 2 && now.streams.at("other").lists == 2;
  }));
}

TEST_F(ResourceServerTest, KnowsSinceWhenTheKubeletHasADeviceAsUnhealthy) {
  StartAndRegister();
  server_->Update(Gpus(1, 1));
  EXPECT_TRUE(Until([&] { return server_->unhealthy().Since("GPU-1").has_value(); }));
  EXPECT_FALSE(server_->unhealthy().Since("GPU-0"));
  EXPECT_EQ(server_->shown(), server_->view().get());
}

// A reset waits until the kubelet has stopped allocating the GPU.
TEST_F(ResourceServerTest, AListForAnotherClientDoesNotCountAsKnownToTheKubelet) {
  server_ = Serve(Gpus(1, 1));
  const auto client = sim::PluginConnection::Open(dir_ / server_->state().endpoint);
  ASSERT_THAT(client, IsOk());
  bool has_list = false;
  const auto watch = std::async(std::launch::async, [&, loop = loop_->poster()] {
    (*client)->Watch([&](const auto& /*list*/) { loop.Post([&] { has_list = true; }); });
  });
  EXPECT_TRUE(Until([&] { return has_list; }));
  bool answered = false;
  server_->Ping([&] { answered = true; });
  EXPECT_TRUE(Until([&] { return answered; }));
  EXPECT_FALSE(server_->unhealthy().Since("GPU-1"));
  (*client)->Close();
  watch.wait();
}

TEST_F(ResourceServerTest, RegistersWhenAKubeletStartsOrRestarts) {
  server_ = Serve(Gpus(2));
  EXPECT_EQ(server_->shown(), nullptr);
  for (int start = 0; start < 2; ++start) {
    ASSERT_THAT(kubelet_.Start(), IsOk());  // removes the server's socket
    EXPECT_TRUE(RegistersWith(2));
    EXPECT_TRUE(Until([&] { return Sockets().size() == 1; }));
    kubelet_.Stop();
  }
}

TEST_F(ResourceServerTest, RegistersAgainWithANewSocketIfItsStreamEnds) {
  StartAndRegister();
  const std::string first = server_->state().endpoint;
  EXPECT_THAT(kubelet_.DropStream(kGpu), IsOk());
  EXPECT_TRUE(RegistersWith(2));
  EXPECT_TRUE(Until([&] { return Sockets() == std::vector{server_->state().endpoint}; }));
  EXPECT_NE(server_->state().endpoint, first);
}

// The kubelet connects to the socket before it answers Register.
TEST_F(ResourceServerTest, ReplacesASocketThatIsRemovedDuringRegister) {
  kubelet_.SetRegisterFault({.calls = 1, .delay = 1h});
  StartBoth();
  ASSERT_TRUE(Until([&] { return kubelet_.state().registrations.size() == 1; }));
  const auto socket = dir_ / server_->state().endpoint;
  std::filesystem::remove(socket);
  EXPECT_TRUE(Until([&] { return std::filesystem::exists(socket); }));
  kubelet_.SetRegisterFault({});
  EXPECT_TRUE(RegistersWith(2));
  EXPECT_THAT(kubelet_.state().registrations, SizeIs(1));
}

TEST_F(ResourceServerTest, ReportsARefusalAndTriesAgain) {
  kubelet_.SetRegisterFault({.calls = 1, .refusal = "not today"});
  StartBoth();
  EXPECT_TRUE(Until([&] { return server_->state().last_error.contains("not today"); }));
  EXPECT_TRUE(RegistersWith(2));
}

TEST_F(ResourceServerTest, TriesAgainIfTheKubeletDoesNotAnswerRegister) {
  options_.register_within = 1ms;
  std::vector<os::UniqueFd> calls;
  const auto kubelet =
      Listen(sim::kKubeletSocket, [&](os::UniqueFd call) { calls.push_back(std::move(call)); });
  server_ = Serve(Gpus(2));
  EXPECT_TRUE(Until([&] { return calls.size() == 2; }));
  EXPECT_THAT(server_->state().last_error, HasSubstr("has not answered"));
}

// A kubelet of 1.37 keeps the last list of an instance that has ended.
TEST_F(ResourceServerTest, SendsItsListAgainWhenAnotherInstanceEnds) {
  StartAndRegister();
  auto other = Serve(Gpus(1, 1));
  ASSERT_TRUE(
      Until([&] { return other->state().registered && kubelet_.state().Healthy(kGpu) == 1; }));
  other.reset();
  EXPECT_TRUE(RegistersWith(2));
}

// Until we register again, a kubelet of 1.34 has no plugin to ask.
TEST_F(ResourceServerTest, NoticesAtOnceThatAnotherInstanceWasKilled) {
  options_.peer_probe = 1h;
  StartAndRegister();
  std::vector<os::UniqueFd> connections;
  auto other =
      Listen("nvidia-gpu.sock", [&](os::UniqueFd fd) { connections.push_back(std::move(fd)); });
  ASSERT_TRUE(Until([&] { return connections.size() == 1; }));
  other->LeaveFile();
  connections.clear();
  other.reset();
  EXPECT_TRUE(Until([&] { return kubelet_.state().lists >= 2; }));
}

TEST_F(ResourceServerTest, RegistersAgainIfAnInstanceHasEndedBeforeItWasSeen) {
  StartAndRegister();
  const std::string first = server_->state().endpoint;
  Listen("nvidia-gpu.sock", {}).reset();
  ASSERT_TRUE(Until([&] { return server_->state().endpoint != first; }));
  EXPECT_TRUE(RegistersWith(2));
}

TEST_F(ResourceServerTest, DoesNotTakeItsOwnOldSocketForAnotherInstance) {
  StartAndRegister();
  const std::string first = server_->state().endpoint;
  EXPECT_THAT(kubelet_.DropStream(kGpu), IsOk());
  ASSERT_TRUE(
      Until([&] { return server_->state().registered && !std::filesystem::exists(dir_ / first); }));
  const std::string second = server_->state().endpoint;
  server_->OnDirectoryEvent(os::DirectoryChange::kMovedIn, first);  // an event that comes late
  EXPECT_EQ(server_->state().endpoint, second);
}

TEST_F(ResourceServerTest, NoticesLaterThatAnotherInstanceNeverListened) {
  options_.peer_probe = 1ms;
  StartAndRegister();
  Listen("nvidia-gpu.sock", {})->LeaveFile();
  EXPECT_TRUE(Until([&] { return kubelet_.state().lists >= 2; }));
}

TEST_F(ResourceServerTest, StopsConnectingToAnInstanceThatClosesEachConnection) {
  options_.peer_probe = 1h;
  int connections = 0;
  const auto other = Listen("nvidia-gpu.sock", [&](const os::UniqueFd&) { ++connections; });
  server_ = Serve(Gpus(2));
  for (int round = 0; round < 50; ++round) {
    loop_->Post([] {});
    loop_->RunOnce();
  }
  EXPECT_GT(connections, 1);
  EXPECT_LT(connections, 10);
}

TEST_F(ResourceServerTest, RetiringSendsAnEmptyListAndThenEnds) {
  StartAndRegister();
  bool retired = false;
  server_->Retire([&] { retired = true; });
  EXPECT_TRUE(Until([&] { return retired && kubelet_.state().Endpoints(kGpu) == 0; }));
  EXPECT_EQ(kubelet_.state().Capacity(kGpu), 0);
  EXPECT_THAT(kubelet_.state().registrations, SizeIs(1));
  EXPECT_THAT(Sockets(), IsEmpty());
}

TEST_F(ResourceServerTest, RetiringWorksWithoutAKubeletAndMayDestroyTheServer) {
  server_ = Serve(Gpus(2));
  server_->Retire([&] { server_.reset(); });
  EXPECT_TRUE(Until([&] { return !server_; }));
}

// On 1.37 a last list would replace the one of the next instance.
TEST_F(ResourceServerTest, StoppingEndsStreamsWithoutAListAndRemovesSockets) {
  StartAndRegister();
  server_.reset();
  EXPECT_TRUE(kubelet_.WaitUntil([](const auto& now) { return now.Endpoints(kGpu) == 0; }));
  EXPECT_EQ(kubelet_.state().lists, 1U);
  EXPECT_THAT(Sockets(), IsEmpty());
}

TEST_F(ResourceServerTest, StoppingDoesNotWaitForRegister) {
  kubelet_.SetRegisterFault({.calls = 1, .delay = 1h});
  options_.register_within = 1h;
  StartBoth();
  ASSERT_TRUE(Until([&] { return kubelet_.state().registrations.size() == 1; }));
  server_.reset();
  EXPECT_THAT(Sockets(), IsEmpty());
}

TEST_F(ResourceServerTest, AnswersAPing) {
  server_ = Serve(Gpus(2));
  bool answered = false;
  server_->Ping([&] { answered = true; });
  EXPECT_TRUE(Until([&] { return answered; }));
}

TEST_F(ResourceServerTest, TellsDeadSocketsFromLivingOnes) {
  for (const char* dead : {"nvidia-gpu-00000001.sock", "nvidia-mig-1g.10gb-00000002.sock",
                           "nvidia-gpu.sock", "other.sock"}) {
    Listen(dead, {})->LeaveFile();
  }
  auto idle = Listen("nvidia-gpu-00000003.sock", {});
  auto busy = os::UnixSocketFile::Open(dir_ / "nvidia-gpu-00000004.sock", 0600);
  ASSERT_THAT(busy, IsOk());
  ASSERT_EQ(listen(busy->fd(), 0), 0);  // one connection fills its queue
  const auto waiting = os::ConnectUnix(dir_ / "nvidia-gpu-00000004.sock");

  EXPECT_EQ(RemoveDeadSockets(dir_.path()), 2U);
  EXPECT_THAT(Sockets(),
              UnorderedElementsAre("nvidia-gpu-00000003.sock", "nvidia-gpu-00000004.sock"));
  EXPECT_TRUE(std::filesystem::exists(dir_ / "nvidia-gpu.sock")) << "not of this program";
  EXPECT_TRUE(std::filesystem::exists(dir_ / "other.sock"));
  EXPECT_EQ(RemoveDeadSockets(dir_ / "missing"), 0U);
}

}  // namespace
}  // namespace ndp::deviceplugin
