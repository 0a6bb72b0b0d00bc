// No recording makes a file or a link outside of the simulated root.
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "base/path.h"
#include "record/recording.h"
#include "sim_machine/replay.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  using Kind = ndp::sim::File::Kind;
  const auto recording = ndp::record::ParseRecording({reinterpret_cast<const char*>(data), size});
  if (!recording) return 0;
  const auto files = ndp::sim::ReplayFiles(*recording);
  if (!files) return 0;
  for (const auto& [name, file] : *files) {
    const std::string path = "/box/root/" + name;
    NDP_CHECK(ndp::CleanPath(path) == path && file.kind != Kind::kDevice);
    if (file.kind != Kind::kLink) continue;
    NDP_CHECK(ndp::record::IsAtOrBelow(ndp::TargetPath(path, file.text), "/box/root"));
    const auto below = files->lower_bound(name + "/");
    NDP_CHECK(below == files->end() || !below->first.starts_with(name + "/"));
  }
  return 0;
}
