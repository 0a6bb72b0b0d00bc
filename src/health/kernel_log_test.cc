#include "health/kernel_log.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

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

}  // namespace
}  // namespace ndp::health
