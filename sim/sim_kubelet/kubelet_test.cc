#include "sim_kubelet/kubelet.h"

#include <gmock/gmock.h>
#include <grpcpp/create_channel_posix.h>
#include <grpcpp/grpcpp.h>
#include <grpcpp/server_posix.h>
#include <gtest/gtest.h>

#include "device_plugin.grpc.pb.h"
#include "sim_kubelet/commands.h"
#include "sim_kubelet/listener.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::sim {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;

constexpr const char* kGpu = "nvidia.com/gpu";

class Plugin final : public v1beta1::DevicePlugin::Service {
 public:
  Plugin(std::filesystem::path directory, std::string socket)
      : directory_(std::move(directory)), socket_(std::move(socket)) {
    grpc::ServerBuilder builder;
    builder.RegisterService(this);
    server_ = builder.BuildAndStart();
    Listen();
  }
  ~Plugin() override { End(); }

  void Listen() {
    listener_ = Listener::Open(directory_ / socket_, [this](os::UniqueFd fd) {
                  grpc::AddInsecureChannelFromFd(server_.get(), fd.Release());
                }).value();
  }
  // Returns the error's text.
  std::string Register(const std::string& resource = kGpu, const std::string& version = "v1beta1") {
    auto fd = os::ConnectUnix(directory_ / kKubeletSocket);
    if (!fd.ok()) return fd.error().message();
    const auto stub =
        v1beta1::Registration::NewStub(grpc::CreateInsecureChannelFromFd("kubelet", fd->Release()));
    grpc::ClientContext context;
    v1beta1::RegisterRequest request;
    request.set_version(version);
    request.set_resource_name(resource);
    request.set_endpoint(socket_);
    v1beta1::Empty answer;
    return stub->Register(&context, request, &answer).error_message();
  }
  void SetDevices(std::map<std::string, bool> healthy) {
    const std::lock_guard lock(mutex_);
    devices_ = std::move(healthy);
    ++changes_;
    changed_.notify_all();
  }
  void End() {
    {
      const std::lock_guard lock(mutex_);
      ended_ = true;
      changed_.notify_all();
    }
    server_->Shutdown(std::chrono::system_clock::now());
  }

  std::function<void()> during_allocate = [] {};

 private:
  grpc::Status GetDevicePluginOptions(grpc::ServerContext*, const v1beta1::Empty*,
                                      v1beta1::DevicePluginOptions* options) override {
    options->set_get_preferred_allocation_available(true);
    return grpc::Status::OK;
  }
  grpc::Status ListAndWatch(grpc::ServerContext* context, const v1beta1::Empty*,
                            grpc::ServerWriter<v1beta1::ListAndWatchResponse>* writer) override {
    std::unique_lock lock(mutex_);
    for (int sent = -1; !ended_ && !context->IsCancelled();) {
      if (sent != changes_) {
        sent = changes_;
        v1beta1::ListAndWatchResponse list;
        for (const auto& [id, healthy] : devices_) {
          auto& device = *list.add_devices();
          device.set_id(id);
          device.set_health(healthy ? "Healthy" : "Unhealthy");
        }
        writer->Write(list);
      }
      changed_.wait_for(lock, std::chrono::milliseconds(5));  // the end of a call wakes nothing
    }
    return grpc::Status::OK;
  }
  grpc::Status GetPreferredAllocation(grpc::ServerContext*,
                                      const v1beta1::PreferredAllocationRequest* request,
                                      v1beta1::PreferredAllocationResponse* answer) override {
    const auto& ids = request->container_requests(0).available_deviceids();
    answer->add_container_responses()->add_deviceids(*std::ranges::min_element(ids));
    return grpc::Status::OK;
  }
  grpc::Status Allocate(grpc::ServerContext*, const v1beta1::AllocateRequest* request,
                        v1beta1::AllocateResponse* answer) override {
    during_allocate();
    for (const auto& container : request->container_requests()) {
      if (container.devices_ids(0) == "bad") return {grpc::StatusCode::NOT_FOUND, "no device bad"};
      (*answer->add_container_responses()->mutable_envs())["GPU"] = container.devices_ids(0);
    }
    return grpc::Status::OK;
  }

  const std::filesystem::path directory_;
  const std::string socket_;
  std::mutex mutex_;
  std::condition_variable changed_;
  std::map<std::string, bool> devices_ = {{"g0", true}, {"g1", true}};
  int changes_ = 0;
  bool ended_ = false;
  std::unique_ptr<grpc::Server> server_;
  std::unique_ptr<Listener> listener_;
};

class KubeletTest : public testing::Test {
 protected:
  void SetUp() override { ASSERT_THAT(kubelet_.Start(), IsOk()); }

  bool Becomes(int capacity, int healthy, int endpoints, const Kubelet& kubelet) {
    return kubelet.WaitUntil([&](const Kubelet::State& now) {
      return now.Capacity(kGpu) == capacity && now.Healthy(kGpu) == healthy &&
             now.Endpoints(kGpu) == endpoints;
    });
  }
  bool Becomes(int capacity, int healthy, int endpoints) {
    return Becomes(capacity, healthy, endpoints, kubelet_);
  }
  void Serve() {
    plugin_ = std::make_unique<Plugin>(dir_.path(), "a.sock");
    ASSERT_EQ(plugin_->Register(), "");
    ASSERT_TRUE(Becomes(2, 2, 1));
  }

  TempDir dir_;
  Kubelet kubelet_{{.directory = dir_.path(), .topology_policy = true}};
  std::unique_ptr<Plugin> plugin_;
};

TEST_F(KubeletTest, ReadsTheListsOfAPluginThatRegisters) {
  Serve();
  plugin_->SetDevices({{"g0", true}, {"g1", false}, {"g2", true}});
  EXPECT_TRUE(Becomes(3, 2, 1));
  EXPECT_THAT(plugin_->Register(kGpu, "v1"), HasSubstr("not supported"));
  EXPECT_THAT(plugin_->Register("gpu"), HasSubstr("invalid"));
  EXPECT_EQ(kubelet_.state().registrations.size(), 3U);
}

TEST_F(KubeletTest, PodsHoldDevicesAlsoAfterARestart) {
  Serve();
  const auto admission = kubelet_.Admit("pod", kGpu, 1);
  ASSERT_THAT(admission, IsOk());
  EXPECT_THAT(admission->devices, ElementsAre("g0"));
  EXPECT_EQ(admission->response.envs().at("GPU"), "g0");
  EXPECT_THAT(kubelet_.Admit("other", kGpu, 2),
              IsErrorThat(Code::kUnavailable, HasSubstr("Requested: 2, Available: 1")));

  kubelet_.Stop();
  ASSERT_THAT(kubelet_.Start(), IsOk());
  EXPECT_FALSE(std::filesystem::exists(dir_ / "a.sock"));
  EXPECT_THAT(kubelet_.Admit("other", kGpu, 1), IsError(Code::kUnavailable));
  EXPECT_THAT(kubelet_.Admit("other", "unknown/resource", 1), IsOk());
  EXPECT_THAT(kubelet_.Release("pod"), IsOk());
  EXPECT_THAT(kubelet_.Release("pod"), IsError(Code::kNotFound));
}

TEST_F(KubeletTest, SingleCallsReturnThePluginsAnswer) {
  Serve();
  EXPECT_THAT(kubelet_.Allocate(kGpu, {{"g0"}, {"bad"}}),
              IsErrorThat(Code::kNotFound, HasSubstr("no device bad")));
  EXPECT_EQ(kubelet_.Allocate(kGpu, {{"g0"}, {"g1"}})->container_responses_size(), 2);
  EXPECT_THAT(kubelet_.Prefer(kGpu, {"y", "x"}, {}, 1), IsOkAnd(ElementsAre("x")));
  EXPECT_THAT(kubelet_.Prefer("unknown/resource", {}, {}, 1), IsError(Code::kNotFound));
}

TEST_F(KubeletTest, WithoutAStreamAllDevicesAreUnhealthy) {
  Serve();
  EXPECT_THAT(kubelet_.DropStream(kGpu), IsOk());
  EXPECT_EQ(kubelet_.state().Healthy(kGpu), 0);
  EXPECT_EQ(plugin_->Register(), "");
  EXPECT_TRUE(Becomes(2, 2, 1));
}

TEST_F(KubeletTest, RegisterFailsOrWaitsAsToldOrUntilThePluginListens) {
  plugin_ = std::make_unique<Plugin>(dir_.path(), "a.sock");
  kubelet_.SetRegisterFault({.calls = 1, .refusal = "not today"});
  EXPECT_EQ(plugin_->Register(), "not today");
  kubelet_.SetRegisterFault({.calls = 1, .delay = std::chrono::hours(1), .refusal = {}});
  std::filesystem::remove(dir_ / "a.sock");
  std::string answer = "none";
  std::thread caller([&] { answer = plugin_->Register(); });
  EXPECT_TRUE(kubelet_.WaitUntil([](const auto& now) { return now.registrations.size() == 2; }));
  kubelet_.SetRegisterFault({});
  plugin_->Listen();
  caller.join();
  EXPECT_EQ(answer, "");
}

TEST_F(KubeletTest, ASecondPluginIsKeptBesideTheFirstOrReplacesIt) {
  for (const auto version : {Kubelet::Version::k134, Kubelet::Version::k137}) {
    const bool both = version == Kubelet::Version::k137;
    const TempDir dir;
    Kubelet kubelet({.directory = dir.path(), .version = version});
    ASSERT_THAT(kubelet.Start(), IsOk());
    Plugin older(dir.path(), "a.sock");
    Plugin newer(dir.path(), "b.sock");
    EXPECT_EQ(older.Register(), "");
    EXPECT_EQ(newer.Register(), "");
    EXPECT_TRUE(Becomes(2, 2, both ? 2 : 1, kubelet));
    older.End();
    EXPECT_TRUE(Becomes(2, both ? 2 : 0, both ? 1 : 0, kubelet));
  }
}

TEST_F(KubeletTest, CrashesIfADeviceLeavesTheListDuringAllocate) {
  Serve();
  plugin_->during_allocate = [this] {
    plugin_->SetDevices({{"g9", true}});
    EXPECT_TRUE(Becomes(1, 1, 1));
  };
  EXPECT_THAT(kubelet_.Admit("pod", kGpu, 2), IsErrorThat(Code::kInternal, HasSubstr("crashes")));
  EXPECT_FALSE(kubelet_.state().running);
}

TEST_F(KubeletTest, ReadsMoreStreamsOfAPlugin) {
  Serve();
  const auto has = [](std::size_t lists) {
    return [=](const Kubelet::State& now) { return now.streams.at("A").lists == lists; };
  };
  ASSERT_THAT(kubelet_.OpenStream(kGpu, "A"), IsOk());
  EXPECT_TRUE(kubelet_.WaitUntil(has(1)));
  plugin_->SetDevices({{"g0", false}});
  EXPECT_TRUE(kubelet_.WaitUntil(has(2)));
  EXPECT_THAT(kubelet_.OpenStream(kGpu, "A"), IsError(Code::kInvalidArgument));
  EXPECT_THAT(kubelet_.CloseStream("A"), IsOk());
  EXPECT_FALSE(kubelet_.state().streams.at("A").open);
}

TEST_F(KubeletTest, TakesCommandsAsJson) {
  Serve();
  const auto control = ServeCommands(dir_.path(), kubelet_);
  ASSERT_THAT(control, IsOk());
  const auto send = [this](const std::string& text) { return SendCommand(dir_.path(), text); };
  EXPECT_THAT(send("status"),
              IsOkAnd(HasSubstr(R"("capacity":2,"allocatable":2,"endpoints":["a.sock"])")));
  EXPECT_THAT(send(R"({"command":"allocate","resource":"nvidia.com/gpu","pod":"p"})"),
              IsOkAnd(HasSubstr(R"("devices":["g0"],"response":{"envs":{"GPU":"g0"})")));
  EXPECT_THAT(send(R"({"command":"release","pod":"q"})"),
              IsOkAnd(R"({"ok":false,"error":"pod q holds nothing"})"));
  EXPECT_THAT(send("{"), IsError(Code::kInvalidArgument));
  EXPECT_THAT(send("allocate"), IsErrorThat(Code::kInvalidArgument, HasSubstr("needs 'resource'")));
}

}  // namespace
}  // namespace ndp::sim
