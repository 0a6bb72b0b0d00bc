#include "cdi/toml.h"

#include <fmt/format.h>

#include <algorithm>
#include <string>

#include "base/text.h"

// NOLINTBEGIN(cppcoreguidelines-macro-usage): the library's options
#define TOML_EXCEPTIONS 0
#define TOML_ENABLE_FORMATTERS 0
#define TOML_MAX_NESTED_VALUES 8
// Some invalid texts fail an assertion just before the parser would refuse them. With NDEBUG, that
// would be undefined behaviour.
#undef NDEBUG
#define TOML_ASSERT(expression) static_cast<void>(0)
// NOLINTEND(cppcoreguidelines-macro-usage)
#include <toml++/toml.h>

namespace ndp::cdi {
namespace {

constexpr std::size_t kMaxTomlBytes = 256 << 10;
// Each dot of a key is a level, and toml++ does not limit those.
constexpr int kMaxDotsInLine = 128;

doc::Value ValueOfToml(const toml::node& node) {
  if (const auto* text = node.as_string()) return text->get();
  if (const auto* flag = node.as_boolean()) return flag->get();
  doc::Value value;
  if (const toml::array* items = node.as_array()) {
    value = doc::Value::List();
    for (const toml::node& item : *items) value.Append(ValueOfToml(item));
  } else if (const toml::table* table = node.as_table()) {
    value = doc::Value::Map();
    for (const auto& [key, item] : *table) {
      value.entries().push_back({.key = std::string(key.str()), .value = ValueOfToml(item)});
    }
  }
  return value;
}

}  // namespace

Result<doc::Value> ParseToml(std::string_view text) {
  if (text.size() > kMaxTomlBytes) return Error(Code::kInvalidArgument, "it has more than 256 KiB");
  for (const std::string_view line : Split(text, '\n')) {
    if (std::ranges::count(line, '.') <= kMaxDotsInLine) continue;
    return Error(Code::kInvalidArgument,
                 fmt::format("a line has more than {} dots", kMaxDotsInLine));
  }
  // NVIDIA's toolkit takes comments in any encoding, and all values that we read are ASCII.
  if (text.starts_with("\xEF\xBB\xBF")) text.remove_prefix(3);
  std::string ascii(text);
  std::ranges::replace_if(ascii, [](unsigned char c) { return c > 127; }, '?');
  const toml::parse_result parsed = toml::parse(ascii);
  if (parsed.succeeded()) return ValueOfToml(parsed.table());
  return Error(Code::kInvalidArgument,
               fmt::format("line {} is not valid TOML", parsed.error().source().begin.line));
}

}  // namespace ndp::cdi
