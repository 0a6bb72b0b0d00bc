#include "rpc/kubelet_client.h"

#include <gmock/gmock.h>
#include <grpcpp/server.h>
#include <grpcpp/server_builder.h>
#include <gtest/gtest.h>

#include <future>

#include "pod_resources.grpc.pb.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::rpc {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::Key;

class Kubelet final : public v1::PodResourcesLister::Service {
 public:
  explicit Kubelet(const std::filesystem::path& socket) {
    grpc::ServerBuilder builder;
    builder.AddListeningPort("unix:" + socket.string(), grpc::InsecureServerCredentials());
    builder.RegisterService(this);
    server_ = builder.BuildAndStart();
  }

  grpc::Status List(grpc::ServerContext* /*context*/, const v1::ListPodResourcesRequest* /*none*/,
                    v1::ListPodResourcesResponse* reply) override {
    *reply = pods;
    return status;
  }

  v1::ListPodResourcesResponse pods;
  grpc::Status status;

 private:
  std::unique_ptr<grpc::Server> server_;
};

class KubeletClientTest : public testing::Test {
 protected:
  KubeletClientTest() {
    std::filesystem::create_directory(dir_ / "pod-resources");
    kubelet_ = std::make_unique<Kubelet>(dir_ / "pod-resources/kubelet.sock");
  }

  Result<resources::PodDevices> Ask() {
    std::promise<Result<resources::PodDevices>> answer;
    ListPodDevices(
        dir_ / "pod-resources/kubelet.sock", /*try_get=*/true,
        [&answer](const Result<PodList>& list) {
          answer.set_value(list.ok() ? Result<resources::PodDevices>(list->devices) : list.error());
        });
    return answer.get_future().get();
  }

  // One more container of one more pod.
  void Hold(const std::string& resource, const std::vector<std::string>& ids) {
    auto* devices = kubelet_->pods.add_pod_resources()->add_containers()->add_devices();
    devices->set_resource_name(resource);
    for (const std::string& id : ids) devices->add_device_ids(id);
  }

  TempDir dir_;
  std::unique_ptr<Kubelet> kubelet_;
};

TEST_F(KubeletClientTest, GathersWhatAllPodsHold) {
  Hold("nvidia.com/gpu", {"GPU-2", "GPU-0"});
  Hold("nvidia.com/gpu", {"GPU-1"});
  Hold("nvidia.com/gpu.shared", {"GPU-3::1"});
  const auto held = Ask();
  ASSERT_THAT(held, IsOk());
  EXPECT_THAT(held->Ids("nvidia.com/gpu"), ElementsAre(Key("GPU-0"), Key("GPU-1"), Key("GPU-2")));
  EXPECT_THAT(held->Ids("nvidia.com/gpu.shared"), ElementsAre(Key("GPU-3::1")));
}

TEST_F(KubeletClientTest, NoPodsHoldNothing) {
  const auto held = Ask();
  ASSERT_THAT(held, IsOk());
  EXPECT_EQ(*held, resources::PodDevices());
}

// The answer of a node with many pods and replicas is larger than gRPC allows by default.
TEST_F(KubeletClientTest, TakesMoreThanFourMegabytes) {
  std::vector<std::string> ids;
  for (int i = 0; i < 100'000; ++i)
    ids.push_back("GPU-" + std::string(60, 'x') + std::to_string(i));
  Hold("nvidia.com/gpu", ids);
  const auto held = Ask();
  ASSERT_THAT(held, IsOk());
  EXPECT_EQ(held->Ids("nvidia.com/gpu").size(), ids.size());
}

TEST_F(KubeletClientTest, ARefusalIsAnErrorNotAnEmptyNode) {
  kubelet_->status = {grpc::StatusCode::RESOURCE_EXHAUSTED, "rejected by rate limit"};
  EXPECT_THAT(
      Ask(), IsErrorThat(Code::kInternal, HasSubstr("list pod resources: rejected by rate limit")));
}

TEST_F(KubeletClientTest, AMissingSocketIsAnErrorToo) {
  kubelet_.reset();
  std::filesystem::remove_all(dir_ / "pod-resources");
  EXPECT_THAT(Ask(), IsError(Code::kNotFound));
}

}  // namespace
}  // namespace ndp::rpc
