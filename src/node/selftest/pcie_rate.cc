#include "selftest/pcie_rate.h"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <filesystem>

#include "base/text.h"

namespace ndp::selftest {
namespace {

constexpr PcieRate kExpectedInGuest{.generation = 3, .lanes = 8};

// The files say "16" and "32.0 GT/s PCIe". A device that does not know gives 0, all ones or a word.
PcieRate MaximumOf(const std::filesystem::path& device) {
  const auto number = [&](std::string_view file, unsigned most) {
    const std::string text = os::HostFs(device).Read(file).value_or("");
    const auto value = ParseWhole<unsigned>(text.substr(0, text.find_first_of(". \n")), 10);
    return value <= most ? value.value_or(0) : 0;
  };
  const unsigned gigatransfers = number("/max_link_speed", 256);  // 2.5, 5, 8, 16, 32
  return {.generation = static_cast<unsigned>(std::bit_width(gigatransfers / 2)),
          .lanes = number("/max_link_width", 32)};
}

// A link gets the lower speed and the lower width of its two ends.
PcieRate LimitedBy(PcieRate rate, const PcieRate& port) {
  if (port.generation != 0) rate.generation = std::min(rate.generation, port.generation);
  if (port.lanes != 0) rate.lanes = std::min(rate.lanes, port.lanes);
  return rate;
}

}  // namespace

double PcieRate::GigabytesPerSecond() const {
  // The first two generations send 10 bits for 8, and the next ones 130 for 128.
  const double gigabits = generation <= 2 ? 2.0 * generation : (1U << generation) * 128.0 / 130;
  return gigabits * lanes / 8;
}

std::string PcieRate::Text() const { return fmt::format("PCIe {}.0 x{}", generation, lanes); }

LinkRates ReadLinkRates(const os::HostFs& host, const std::string& pci_bus_id, bool is_guest) {
  std::error_code error;
  auto path = std::filesystem::canonical(host.Path("/sys/bus/pci/devices/" + pci_bus_id), error);
  PcieRate rate = error ? PcieRate() : MaximumOf(path);
  if (rate.generation == 0 || rate.lanes == 0) return {};
  if (is_guest) return {rate, LimitedBy(rate, kExpectedInGuest)};
  for (path = path.parent_path(); path.filename().native().contains(':');
       path = path.parent_path()) {
    rate = LimitedBy(rate, MaximumOf(path));
  }
  return {rate, rate};
}

bool HasHypervisor(const os::HostFs& host) {
  return host.Read("/proc/cpuinfo").value_or("").contains(" hypervisor");
}

}  // namespace ndp::selftest
