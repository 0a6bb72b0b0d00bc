// How fast copies between the host and a GPU can be.
#pragma once

#include <string>

#include "os/host_fs.h"

namespace ndp::selftest {

// Both are 0 if it is not known.
struct PcieRate {
  unsigned generation = 0, lanes = 0;

  // In one direction.
  double GigabytesPerSecond() const;
  std::string Text() const;  // "PCIe 5.0 x16"
  bool operator==(const PcieRate&) const = default;
};

struct LinkRates {
  PcieRate peak;      // the lowest maximum of the GPU and the ports above it
  PcieRate expected;  // the same, but in a guest at most what nearly every host has
  bool operator==(const LinkRates&) const = default;
};

// A guest cannot see the host's ports, so its own do not count. The kernel may ask the device for
// this, so it is for a child.
LinkRates ReadLinkRates(const os::HostFs& host, const std::string& pci_bus_id, bool is_guest);

// Whether the processor says that a hypervisor runs it. Only x86 does.
bool HasHypervisor(const os::HostFs& host);

}  // namespace ndp::selftest
