#include "inventory/expected_gpus.h"

#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <string_view>

#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::inventory {
namespace {

// Each character is a slot. A letter is the UUID of its GPU, '-' an empty slot, '?' a GPU that the
// driver does not list, and '>' one that is passed through to a virtual machine.
MachineState MachineWithSlots(std::string_view slots) {
  MachineState machine;
  for (std::size_t slot = 0; slot < slots.size(); ++slot) {
    const std::string address = fmt::format("0000:0{}:00.0", slot);
    if (slots[slot] == '?') {
      machine.unlisted.insert(address);
    } else if (slots[slot] == '>') {
      machine.passed_through.insert(address);
    } else if (slots[slot] != '-') {
      const auto index = static_cast<unsigned>(machine.gpus.size());
      Gpu& gpu = machine.gpus.emplace_back();
      gpu.index = index;
      gpu.uuid = slots[slot];
      gpu.pci_bus_id = address;
    }
  }
  return machine;
}

TEST(ExpectedGpusTest, AGpuIsMissingUnlessItWasReplacedOrPassedThrough) {
  const struct {
    std::string_view slots;
    bool rebooted;
    std::string_view missing;
  } rows[] = {{"abc", true, ""},  {"a-c", false, "b"},  {"a-c", true, "b"},   {"axc", false, ""},
              {"a>c", false, ""}, {"a-cx", false, "b"}, {"a-cx", true, ""},   {"a?cx", true, "b"},
              {"ax-", true, "c"}, {"a--x", true, "c"},  {"---", true, "abc"}, {"x--", false, "bc"},
              {"x--", true, ""},  {"-ac", false, "b"}};
  for (const auto& row : rows) {
    const TempDir dir;
    const store::File file(store::Id::kGpus, {.plugins = dir.path(), .boot_id = "1"});
    ExpectedGpus before(file);
    before.Update(MachineWithSlots("abc"));
    ASSERT_THAT(file.Write(before.TakeChange().value_or(doc::Value())), IsOk());

    ExpectedGpus after(store::File(store::Id::kGpus,
                                   {.plugins = dir.path(), .boot_id = row.rebooted ? "2" : "1"}));
    after.Update(MachineWithSlots(row.slots));
    std::string missing;
    for (const Gpu& gpu : after.machine().gpus) {
      if (!gpu.present) missing += gpu.uuid;
    }
    EXPECT_EQ(missing, row.missing) << row.slots << (row.rebooted ? " after a reboot" : "");
  }
}

TEST(ExpectedGpusTest, AGpuThatWasRemovedOnPurposeIsExpectedAgainOnceItHasReturned) {
  ExpectedGpus expected(store::File(store::Id::kGpus, {}, ""));
  expected.Update(MachineWithSlots("a?"));
  expected.Accept("0000:01:00.0");
  expected.Update(MachineWithSlots("a?"));
  EXPECT_THAT(expected.machine().unlisted, testing::IsEmpty());
  expected.Update(MachineWithSlots("ab"));
  expected.Update(MachineWithSlots("a?"));
  EXPECT_THAT(expected.machine().gpus, testing::SizeIs(2));
  expected.Accept("b");
  expected.Update(MachineWithSlots("a?"));
  EXPECT_THAT(expected.machine().gpus, testing::SizeIs(1));
  EXPECT_THAT(expected.machine().unlisted, testing::IsEmpty());
}

}  // namespace
}  // namespace ndp::inventory
