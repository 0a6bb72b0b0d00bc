// Whatever the agent writes, a claim that is accepted has only plain names, and can be stored.
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "doc/json.h"
#include "dra/claims.h"
#include "dra/state.h"
#include "report/dra_files.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  namespace dra = ndp::dra;
  const auto file = ndp::report::ParseDraFile<ndp::report::DraAnswers>(
      std::string_view(reinterpret_cast<const char*>(data), size));
  if (!file) return 0;
  for (const ndp::report::DraAnswer& answer : file->answers) {
    const auto claim = dra::CheckAnswer({"ns", "a", "u"}, answer, "n1", false);
    if (!claim) continue;
    for (const dra::ClaimDevice& device : claim->devices) {
      NDP_CHECK(!device.admin_access);
      NDP_CHECK(device.name.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789-") ==
                std::string::npos);
    }
    const dra::State state{.claims = {*claim}};
    const auto stored = ndp::doc::ParseJson(ndp::doc::ToJson(dra::ToJson(state)));
    NDP_CHECK(dra::StateFromJson(stored.value_or({})).value_or({}) == state);
  }
  return 0;
}
