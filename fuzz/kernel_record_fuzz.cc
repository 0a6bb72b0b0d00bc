// Records of the kernel log have text that tenants choose, such as the names of processes.
#include <cstddef>
#include <cstdint>
#include <string>

#include "base/result.h"
#include "base/text.h"
#include "health/kernel_record.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  using ndp::health::KernelRecord;
  using ndp::health::ParseKernelRecord;
  const std::string_view text(reinterpret_cast<const char*>(data), size);
  const auto record = ParseKernelRecord(text);
  if (record && record->kind != KernelRecord::Kind::kModuleLoaded) {
    NDP_CHECK(ndp::NormalizePciBusId(record->pci_bus_id) == record->pci_bus_id);
  }
  // No name changes what a record means.
  const auto named =
      ParseKernelRecord("4,1,1,-;NVRM: Xid (PCI:0000:01:00): 13, name=" + std::string(text));
  NDP_CHECK(named && named->code == 13 && named->pci_bus_id == "0000:01:00.0");
  return 0;
}
