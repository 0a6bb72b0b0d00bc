#include "selftest/pcie_rate.h"

#include <fmt/format.h>
#include <gtest/gtest.h>

#include <vector>

#include "testing/temp_dir.h"

namespace ndp::selftest {
namespace {

struct LinkFiles {
  const char *speed, *width;
};

// The root port comes first, and the GPU last.
LinkRates RatesOfChain(const std::vector<LinkFiles>& chain, bool is_guest) {
  const TempDir root;
  std::string directory = "sys/devices/pci0000:00";
  for (std::size_t bus = 0; bus < chain.size(); ++bus) {
    directory += fmt::format("/0000:0{}:00.0", bus);
    root.Write(directory + "/max_link_speed", fmt::format("{}\n", chain[bus].speed));
    root.Write(directory + "/max_link_width", fmt::format("{}\n", chain[bus].width));
  }
  std::filesystem::create_directories(root / "sys/bus/pci/devices");
  std::filesystem::create_symlink(root / directory, root / "sys/bus/pci/devices/0000:07:00.0");
  return ReadLinkRates(os::HostFs(root.path()), "0000:07:00.0", is_guest);
}

TEST(PcieRate, TheLowestMaximumCountsButAGuestSeesNoPorts) {
  constexpr LinkFiles kGen5{"32.0 GT/s PCIe", "16"}, kGen3{"8.0 GT/s PCIe", "16"};
  const struct {
    std::vector<LinkFiles> chain;
    bool is_guest;
    const char *peak, *expected;
  } rows[] = {{{kGen5, kGen5}, false, "PCIe 5.0 x16", "PCIe 5.0 x16"},
              {{kGen3, kGen5, kGen5, kGen5}, false, "PCIe 3.0 x16", "PCIe 3.0 x16"},
              {{kGen3, {"16.0 GT/s PCIe", "8"}}, false, "PCIe 3.0 x8", "PCIe 3.0 x8"},
              {{{"Unknown", "255"}, kGen3}, false, "PCIe 3.0 x16", "PCIe 3.0 x16"},
              {{kGen5}, true, "PCIe 5.0 x16", "PCIe 3.0 x8"},
              {{{"2.5 GT/s PCIe", "1"}, kGen5}, true, "PCIe 5.0 x16", "PCIe 3.0 x8"},
              {{{"5.0 GT/s PCIe", "4"}}, true, "PCIe 2.0 x4", "PCIe 2.0 x4"}};
  for (const auto& row : rows) {
    const LinkRates rates = RatesOfChain(row.chain, row.is_guest);
    EXPECT_EQ(rates.peak.Text(), row.peak);
    EXPECT_EQ(rates.expected.Text(), row.expected) << row.peak;
  }
  EXPECT_EQ(RatesOfChain({kGen5, {"Unknown", "16"}}, false), LinkRates());
  EXPECT_EQ(RatesOfChain({kGen5, {"8.0 GT/s PCIe", "255"}}, false), LinkRates());
}

TEST(PcieRate, HasTheRatesOfTheStandard) {
  EXPECT_NEAR((PcieRate{1, 16}.GigabytesPerSecond()), 4, 0.01);
  EXPECT_NEAR((PcieRate{2, 4}.GigabytesPerSecond()), 2, 0.01);
  EXPECT_NEAR((PcieRate{3, 8}.GigabytesPerSecond()), 7.88, 0.01);
  EXPECT_NEAR((PcieRate{5, 16}.GigabytesPerSecond()), 63.02, 0.01);
}

}  // namespace
}  // namespace ndp::selftest
