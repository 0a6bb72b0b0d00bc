#include "mps/client_processes.h"

#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <filesystem>
#include <string>
#include <utility>
#include <vector>

#include "testing/temp_dir.h"

namespace ndp::mps {
namespace {

using testing::ElementsAre;
using testing::IsEmpty;

constexpr char kPodUid[] = "0b9c1f6e-5d7a-4c21-9e3f-8a2b4c6d7e90";

TEST(ClientProcessesTest, AClientIsNamedByTheUidInItsCgroup) {
  const std::string uid = kPodUid;
  const std::string of_static_pod(32, 'a');
  const std::pair<std::string, std::string> cases[] = {
      {"0::/kubepods/besteffort/pod" + uid + "/3f2a\n", uid},
      {"0::/kubepods.slice/kubepods-pod0b9c1f6e_5d7a_4c21_9e3f_8a2b4c6d7e90.slice/crio-3f.scope\n",
       uid},
      {"0::/system.slice/containerd.service/kubepods-pod0b9c1f6e_5d7a_4c21_9e3f_8a2b4c6d7e90"
       ".slice:cri-containerd:3f\n",
       uid},
      {"0::/../../pod" + of_static_pod + "/3f2a\n", of_static_pod},
      // A container can name the cgroups below its own.
      {"0::/kubepods/pod" + uid + "/3f2a/pod" + of_static_pod + "\n", uid},
      {"0::/user.slice/podman-of-alice.scope\n", "unknown"},
      {"0::/pod" + uid + "-and-more\n", "unknown"},
      {"", "unknown"}};
  for (const auto& [cgroup, pod] : cases) {
    const TempDir proc;
    proc.Write("7/cgroup", cgroup);
    proc.Write("7/comm", "secret");
    proc.Write("7/root/etc/hostname", "secret");
    EXPECT_EQ(DescribeClients(std::vector<std::string>{"7"}, os::HostFs(proc.path())),
              "1 client: 7 (pod " + pod + ")");
  }
}

TEST(ClientProcessesTest, EveryListOfThisReleaseIsKept) {
  const TempDir proc;
  proc.Write("1/cgroup", std::string("0::/kubepods/pod") + kPodUid + "/3f2a\n");
  std::vector<std::string> pids;
  std::string message;
  for (int count = 0; count <= 6; ++count) {
    message = "it waits for " + DescribeClients(pids, os::HostFs(proc.path()));
    EXPECT_EQ(WithoutUnsafeClients(message), message);
    pids.push_back(std::to_string(count + 1));
  }
  EXPECT_EQ(message,
            std::string("it waits for 6 clients: 1 (pod ") + kPodUid +
                "), 2 (pod unknown), 3 (pod unknown), 4 (pod unknown), 5 (pod unknown), …");
}

TEST(ClientProcessesTest, AnyOtherListIsCut) {
  const std::string safe = std::string("7 (pod ") + kPodUid + ")";
  const std::string lists[] = {"7 (python3 in trainer-0)",
                               "7 (pod in unknown)",
                               "7 (pod secret)",
                               "7 (pod unknown",
                               "7 (the unknown)",
                               "secret (pod unknown)",
                               "secret",
                               "7 (pod unknown) in secret)",
                               "7 (sh in secret), " + safe,
                               safe + ", 8 (sh in secret)",
                               safe + " secret",
                               "7 (sh in secret 1 client: " + safe,
                               ""};
  for (const std::string& list : lists) {
    EXPECT_EQ(WithoutUnsafeClients("cleared: MPS waits: 12 clients: " + list),
              "cleared: MPS waits: 12 clients")
        << list;
    EXPECT_EQ(WithoutUnsafeClients("1 client: " + list), "1 client") << list;
  }
}

TEST(ClientProcessesTest, OtherMessagesAreKept) {
  for (const char* message : {"", ":", "client: a", "fenced: slow for 2 clients in the lab: RMA 7",
                              "the last MPS server has failed for its clients: out of memory"}) {
    EXPECT_EQ(WithoutUnsafeClients(message), message);
  }
}

class ConnectedClientsTest : public testing::Test {
 protected:
  // The name looks like the fields of a zombie.
  void Show(const std::string& pid, char state, int threads, int start_time) {
    proc_.Write(pid + "/stat",
                fmt::format("{} (a) Z 1) {} 1 7 7 0 -1 4194304 90 0 0 0 0 0 0 0 20 0 {} 0 {} 5 2\n",
                            pid, state, threads, start_time));
  }

  const TempDir proc_;
  ConnectedClients clients_{os::HostFs(proc_.path())};
};

TEST_F(ConnectedClientsTest, AClientCountsUntilItHasExited) {
  const struct {
    const char* what;
    char state;
    int threads, start_time;
    bool counts;
  } cases[] = {{"it sleeps", 'S', 1, 500, true},
               {"it is stopped", 'T', 3, 500, true},
               {"only its first thread has exited", 'Z', 2, 500, true},
               {"it is a zombie", 'Z', 1, 500, false},
               {"another process has its PID", 'S', 1, 501, false}};
  for (const auto& each : cases) {
    Show("7", 'R', 1, 500);
    clients_.Add("7");
    Show("7", each.state, each.threads, each.start_time);
    EXPECT_EQ(clients_.Running().size(), each.counts ? 1 : 0) << each.what;
  }
  clients_.Add("7");
  EXPECT_THAT(clients_.Running(), ElementsAre("7"));
  std::filesystem::remove_all(proc_ / "7");
  EXPECT_THAT(clients_.Running(), IsEmpty());
}

TEST_F(ConnectedClientsTest, TheNewestIsFirstAndAnInvisibleProcessIsNone) {
  for (const char* pid : {"7", "9", "8"}) Show(pid, 'S', 1, 500);
  for (const char* pid : {"9", "7", "0", "9", "8"}) clients_.Add(pid);
  EXPECT_THAT(clients_.Running(), ElementsAre("8", "9", "7"));
}

}  // namespace
}  // namespace ndp::mps
