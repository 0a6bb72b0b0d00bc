// The kubelet's checkpoint is refused, or each device in it counts as held.
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "resources/pod_devices.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  const std::string_view text(reinterpret_cast<const char*>(data), size);
  const auto held = ndp::resources::ParseCheckpoint(text);
  if (!held) return 0;
  for (const auto& resource : held->ResourceNames()) {
    for (const auto& [id, pod] : held->Ids(resource)) NDP_CHECK(held->Holds(resource, id));
  }
  return 0;
}
