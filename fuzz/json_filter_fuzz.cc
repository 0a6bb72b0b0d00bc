// Filtered JSON is still JSON, and the result does not depend on where the text was cut.
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "doc/json.h"
#include "doc/json_filter.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  static const auto fields = *ndp::doc::ParseJson(R"({"kind":null,"items":{"a/*":null}})");
  const std::string_view text(reinterpret_cast<const char*>(data), size);
  ndp::doc::JsonFilter whole(fields), parts(fields), split(fields, /*split=*/true);
  whole.Add(text);
  split.Add(text);
  for (std::size_t i = 0; i < size; ++i) parts.Add(text.substr(i, 1));
  if (!ndp::doc::ParseJson(text)) return 0;
  NDP_CHECK(whole.kept() == parts.kept());
  NDP_CHECK(ndp::doc::ParseJson(whole.kept()).ok());
  NDP_CHECK(ndp::doc::ParseJson(split.kept()).ok());
  for (const auto& item : split.TakeItems()) NDP_CHECK(ndp::doc::ParseJson(item).ok());
  return 0;
}
