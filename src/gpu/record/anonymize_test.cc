#include "record/anonymize.h"

#include <gmock/gmock.h>

namespace ndp::record {
namespace {

using testing::HasSubstr;
using testing::Not;

Call Answered(std::string function, std::string text) {
  return {.function = std::move(function), .out = {std::move(text)}, .status = 0};
}

TEST(Anonymize, ReplacesEachNameEverywhereInTheSameWay) {
  const std::string uuid = "5ba0d6e2-19c7-4f0e-a3b8-77c1d2e3f405";
  const Recording original{
      .calls = {Answered("nvmlDeviceGetUUID", "GPU-" + uuid),
                Answered("nvmlDeviceGetUUID", "GPU-oddly-shaped"),
                Answered("nvmlDeviceGetSerial", "1654922011234"),
                Answered("nvmlSystemGetProcessName", "train.py"),
                {.function = "nvmlDeviceGetHandleByUUID", .in = {"GPU-" + uuid}}},
      .files = {
          {"/proc/driver/a/information",
           {.text = "GPU-5BA0D6E2-19C7-4F0E-A3B8-77C1D2E3F405 1654922011234 GPU-oddly-shaped"}},
          {"/proc/driver/b/information", {.text = "Board Serial Number: XK99123\n"}},
          {"/proc/driver/nvidia/version", {.text = "570.1 Release Build (carol@builder9) Mon\n"}},
          {"/proc/41/comm", {.text = "train.py\n"}},
          {"/sys/class/dmi/id/product_serial", {.text = "CZ2048\n"}},
          {"/dev/kmsg",
           {.text = "4,1,2,-;NVRM: Xid (PCI:0000:1b:00): 31, pid=7, name=a, b.py, x\n"}},
          {"/etc/ld.so.conf", {.text = "/home/carol/lib\n/net/rack7-n3.corp.example/lib\n"}},
          {"/nix/system-rack7-n3/" + uuid, {NodeFile::Kind::kLink, "/home/carol"}}}};
  const Recording out = Anonymize(original, Texts{"rack7-n3.corp.example"});

  for (const char* secret : {"5ba0d6e2", "5BA0D6E2", "oddly", "1654922011234", "train", "XK99123",
                             "carol", "builder9", "CZ2048", "b.py", "rack7", "corp"}) {
    EXPECT_THAT(ToText(original), HasSubstr(secret));
    EXPECT_THAT(ToText(out), Not(HasSubstr(secret)));
  }
  const auto answer = [&out](int call) { return out.calls[call].out[0]; };
  EXPECT_EQ(answer(0), "GPU-00000001-0000-4000-8000-000000000001");
  EXPECT_EQ(out.calls[4].in[0], answer(0));
  EXPECT_EQ(out.files.at("/proc/driver/a/information").text,
            answer(0) + " " + answer(2) + " " + answer(1));
  EXPECT_EQ(out.files.at("/proc/41/comm").text, answer(3) + "\n");
  EXPECT_EQ(out.files.at("/dev/kmsg").text,
            "4,1,2,-;NVRM: Xid (PCI:0000:1b:00): 31, pid=7, name=process\n");
}

TEST(Anonymize, KeepsWhatTheReplayNeeds) {
  const Recording original{
      .calls = {Answered("nvmlDeviceGetGpuFabricInfo", "00000000-0000-0000-0000-00000000000003")},
      .files = {{"/proc/driver/nvidia-caps/mig-minors", {.text = "gpu0/gi1/access 12\n"}},
                {"/home/kubernetes/bin/nvidia/lib64/libnvcuvid.so", {}}}};
  EXPECT_EQ(Anonymize(original, Texts{"gpu0", "nvidia", "dev", "cuvid", ""}), original);
}

}  // namespace
}  // namespace ndp::record
