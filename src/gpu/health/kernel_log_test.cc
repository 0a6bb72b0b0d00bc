#include "health/kernel_log.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <fstream>

#include "config/enum_names.h"
#include "health/xid.h"
#include "testing/manual_clock.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::health {
namespace {

std::string MeaningOfRecord(const std::string& line) {
  const auto record = ParseKernelRecord(line);
  if (!record) return "";
  std::string text = fmt::format("{} {}", record->pci_bus_id, record->code);
  for (const auto& id : {record->gpu_instance, record->compute_instance}) {
    if (id) text += fmt::format("/{}", *id);
  }
  return text;
}

TEST(KernelLogTest, UnderstandsTheDriversMessages) {
  const std::pair<std::string, std::string> cases[] = {
      {"NVRM: Xid (PCI:0000:cb:00): 13, pid='<unknown>', name=<unknown>, x", "0000:cb:00.0 13"},
      {"NVRM: Xid (PCI:0019:01:00): 149, NETIR Fatal XC0 i0 Link -1", "0019:01:00.0 149"},
      {"NVRM: Xid (PCI:0000:dc:00): 45, Ch 00000001 caused by previous Xid 149", "0000:dc:00.0 45"},
      {"NVRM: Xid (PCI:0000:07:00 GPU-I:09): 94, pid=1", "0000:07:00.0 94/9"},
      {"NVRM: Xid (PCI:0000:07:00 GPU-I:13 GPU-CI:00): 94, pid=1", "0000:07:00.0 94/13/0"},
      {"NVRM: GPU 0000:9b:00.0: GPU has fallen off the bus.", "0000:9b:00.0 79"},
      {"nvidia-nvswitch0: SXid (PCI:0000:05:00.0): 20034, Fatal, Link 30", "0000:05:00.0 20034"},
      {"nvidia-nvswitch3: SXid (PCI:0000:04:00.0): 22013, Non-fatal, Link 44", ""},
      {"nvidia-nvswitch3: SXid (PCI:0000:04:00.0): 22013, Severity 0 Engine instance 44", ""},
      {"NVRM: GPU at PCI:0000:9b:00: GPU-5f3a", ""},
      {"NVRM: Xid (PCI:0000:9b:00): 7", ""},
      {"audit: name=;NVRM: Xid (PCI:0000:9b:00): 79, x", ""}};
  for (const auto& [message, meaning] : cases) {
    EXPECT_EQ(MeaningOfRecord("4,812,5140900,-,caller=T7;" + message), meaning) << message;
    EXPECT_EQ(MeaningOfRecord("12,812,5140900,-;" + message), "") << "a program wrote it";
  }
}

// By the default classes.
std::string EffectOfMessage(const std::string& message) {
  const auto record = ParseKernelRecord("4,1,1,-;" + message);
  if (!record) return "none";
  if (record->kind == KernelRecord::Kind::kModuleLoaded) return "load";
  if (record->kind == KernelRecord::Kind::kFatalSwitchError) return "switch";
  if (record->asks_for_reset) return "reset";
  return std::string(config::Name(XidTable({}).Classify(record->code)));
}

// The forms that real logs of drivers 390 to 595 have.
TEST(KernelLogTest, EachFormOfMessageHasItsEffect) {
  const std::string xid = "NVRM: Xid (PCI:0002:3b:00): ";
  const std::string of_mig = "NVRM: Xid (PCI:0002:3b:00 GPU-I:02): ";
  const std::string no_process = ", pid='<unknown>', name=<unknown>, ";
  const std::string sxid = "nvidia-nvswitch1: SXid (PCI:0000:c4:00.0): ";
  const std::string gpu = "NVRM: GPU 0002:3b:00.0: ";
  const std::pair<const char*, std::vector<std::string>> effects[] = {
      {"reset",
       {xid + "48" + no_process + "An uncorrectable double bit error (DBE) has been detected",
        xid + "62, 0a1b2c3d 00000001 00000000",
        xid + "64" + no_process + "Dynamic Page Retirement: Blacklisting failed.",
        xid + "74" + no_process + "NVLink: fatal error detected on link 3",
        xid + "79, GPU has fallen off the bus.",
        xid + "79" + no_process + "GPU has fallen off the bus.",
        gpu + "GPU has fallen off the bus.",
        of_mig + "94, pid=9, Contained: DED CBC (0x2, 0x0). RST: No, D-RST: Yes",
        xid + "94, pid=9, Contained: FB DED (0x2, 0x0). physAddr: 0x1000 RST: Yes, D-RST: No",
        xid + "95, pid=9, Uncontained: LTC TAG (0x1, 0x1). RST: Yes, D-RST: No",
        xid + "119, pid=9, name=a, Timeout after 6s of waiting for RPC response from GPU1 GSP!",
        xid + "119, pid=9, name=a, Timeout waiting for RPC from GSP!",
        xid + "120, GSP task exception: load access page fault (cause:0xd)",
        xid + "140" + no_process + "An uncorrectable ECC error detected DRAM:1, LTC:0"}},
      {"application",
       {xid + "13" + no_process + "Graphics SM Warp Exception on (GPC 1, TPC 2, SM 0)",
        xid + "13, Graphics Exception: ESR 0x1=0x2", xid + "13, pid=9, name=a D-RST: Yes",
        xid + "31, pid=9, name=a, channel 0x00000004, intr 00000000. MMU Fault: ENGINE GRAPHICS",
        xid + "31, Ch 00000004, engmask 00000101, intr 10000000",
        xid + "32, Channel ID 00000004 intr 00004000", xid + "43, pid=9, name=a::b, Ch 00000004",
        xid + "45, pid=9, name=a, Ch 00000004 caused by previous Xid 79",
        xid + "94" + no_process + "Contained: SM (0x1). RST: No, D-RST: No",
        of_mig + "94, pid=9, name= D-RST: Yes, Contained: SM (0x1). RST: No, D-RST: No",
        xid + "109, pid=9, name=a, Ch 00000004, errorString CTX SWITCH TIMEOUT, Info 0x1"}},
      {"driver",
       {xid + "145, RLW_REMAP Nonfatal XC0 i0 Link 04",
        xid + "145, pid=9, name=a, RLW_RXPIPE Nonfatal XC0 i0 Link 04 (0x1 0x2)",
        xid + "149, NETIR_LINK_EVT  Fatal   XC0 i0 Link -1 (0x1 0x2)",
        xid + "154, GPU recovery action changed from 0x0 (None) to 0x1 (PF FLR)"}},
      {"ignore", {xid + "63, pid=9, Row Remapper: New row marked for remapping"}},
      {"switch",
       {sxid + "20034, Fatal, Link 7 LTSSM Fault Up",
        sxid + "10006, TSENSE OVERT Threshold reached. Shutting Down", sxid + "26006, SOE HALTED"}},
      {"load",
       {"NVRM: loading NVIDIA UNIX x86_64 Kernel Module  550.54.15",
        "NVRM: loading NVIDIA UNIX Open Kernel Module for aarch64  580.65.06  Release Build"}},
      {"none",
       {sxid + "20034, Severity 1 Engine instance 07 Sub-engine instance 00",
        sxid + "20034, Data {0x00000001, 0x00000000}",
        sxid + "12028, Non-fatal, Link 7 egress non-posted PRIV error (First)",
        sxid + "10004, NVSWITCH Temperature 102C | TSENSE WARN Threshold 102C",
        gpu + "RmInitAdapter failed! (0x62:0x40:1)",
        gpu + "rm_init_adapter failed, device minor number 1",
        "NVRM: Xid (0002:3b:00): 14, Channel 00000004", "NVRM: GPU at PCI:0002:3b:00: GPU-5f3a",
        "NVRM: GPU Board Serial Number: 1",
        "NVRM: GPU1 GSP RPC buffer contains function 76 (GSP_RM_CONTROL)",
        "NVRM: Rate limiting GSP RPC error prints for GPU at PCI:0002:3b:00",
        "NVRM: GPU1 _kgspIsHeartbeatTimedOut: Heartbeat timed out",
        "NVRM: nvGpuOpsReportFatalError: uvm encountered global fatal error 0x60",
        "NVRM: nvAssertOkFailedNoLog: Assertion failed: Reset required"}}};
  for (const auto& [effect, messages] : effects) {
    for (const std::string& each : messages) EXPECT_EQ(EffectOfMessage(each), effect) << each;
  }
}

// A pipe wakes the loop as the device does.
TEST(KernelLogTest, FollowsTheLogWithoutPolls) {
  const TempDir dir;
  const auto loop = os::EventLoop::Create();
  ASSERT_TRUE(loop.ok());
  const std::filesystem::path path = dir / "kmsg";
  ASSERT_EQ(mkfifo(path.c_str(), 0600), 0);
  os::UniqueFd kernel(open(path.c_str(), O_RDWR));
  const auto say = [&](std::string_view text) {
    EXPECT_EQ(write(kernel.get(), text.data(), text.size()), std::ssize(text));
  };
  const SystemClock clock;
  int changes = 0;
  KernelLog log(**loop, clock, [&] { ++changes; });
  say("4,1,1,-;NVRM: Xid (PCI:0000:01:00): 48, a\n SUBSYSTEM=pci\n4,2,2,-;NVRM: Xid (PCI:0000");
  log.Read(path);
  say(":01:00): 79, b\n4,3,3,-;NVRM: GPU 0000:01:00.0: GPU has fallen off the bus.\n");
  ASSERT_TRUE(RunUntil(**loop, [&] { return changes > 0; }, std::chrono::seconds(60)));
  const auto faults = log.Take([](const LoggedFault&) { return true; });
  ASSERT_EQ(faults.size(), 2U);
  EXPECT_TRUE(faults[0].earlier);
  EXPECT_FALSE(faults[1].earlier);
  EXPECT_EQ(log.positions().at("0000:01:00.0"), 3U);
  kernel.Reset();
  EXPECT_TRUE(RunUntil(**loop, [&] { return !log.error().empty(); }, std::chrono::seconds(60)));
}

TEST(KernelLogTest, RepeatedRecordsOfAnUnwatchedGpuLeaveRoomForOthers) {
  const TempDir dir;
  const auto loop = os::EventLoop::Create();
  ASSERT_TRUE(loop.ok());
  ManualClock clock;
  KernelLog log(**loop, clock, [] {});
  const std::filesystem::path path = dir.Write("kmsg", "");
  log.Read(path);
  int sequence = 0;
  const auto say = [&](int xid) {
    clock.Advance(std::chrono::seconds(1));
    std::ofstream(path, std::ios::app)
        << fmt::format("4,{0},{0},-;NVRM: Xid (PCI:0000:01:00): {1}, a\n", ++sequence, xid);
    log.Read(path);
  };
  for (int i = 0; i < 150; ++i) {
    say(13);
    log.MarkAllEarlier();
  }
  const MonoTime last = clock.Now();
  say(95);
  log.MarkAllEarlier();
  ASSERT_EQ(log.faults().size(), 2U);
  EXPECT_EQ(log.faults()[0].sequence, 150U);
  EXPECT_EQ(log.faults()[0].read, last);
  EXPECT_EQ(log.faults()[1].code, 95U);

  // A new record of an excluded GPU is discarded, and must not take the earlier one with it.
  say(95);
  EXPECT_EQ(log.Take([](const LoggedFault& f) { return !f.earlier; }).size(), 1U);
  EXPECT_EQ(log.faults().size(), 2U);
}

TEST(KernelLogTest, SkipsWhatAnEarlierProcessHasTakenAndWhatAReloadHasEnded) {
  const TempDir dir;
  const auto loop = os::EventLoop::Create();
  ASSERT_TRUE(loop.ok());
  const ManualClock clock;
  KernelLog log(**loop, clock, [] {});
  log.set_positions({{"0000:01:00.0", 3}});
  log.Read(dir.Write("kmsg",
                     "4,1,1,-;NVRM: Xid (PCI:0000:02:00): 48, a\n"
                     "4,2,2,-;NVRM: loading NVIDIA UNIX x86_64 Kernel Module\n"
                     "4,3,3,-;NVRM: Xid (PCI:0000:01:00): 62, a\n"
                     "4,4,4,-;NVRM: Xid (PCI:0000:01:00): 95, a\n"));
  ASSERT_EQ(log.faults().size(), 1U);
  EXPECT_EQ(log.faults()[0].code, 95U);
}

}  // namespace
}  // namespace ndp::health
