// A health file can be stored and read again without a loss.
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "doc/json.h"
#include "health/state_file.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  const std::string_view text(reinterpret_cast<const char*>(data), size);
  const auto document = ndp::doc::ParseJson(text);
  if (!document) return 0;
  const auto state = ndp::health::FromDoc(*document);
  NDP_CHECK(ndp::health::FromDoc(ndp::health::ToDoc(state)) == state);
  return 0;
}
