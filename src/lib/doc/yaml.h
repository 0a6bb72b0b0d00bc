// YAML to a value tree and back. Pure, any thread.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "doc/value.h"

namespace ndp::doc {

// Reads one document. An empty text is null. JSON is YAML too.
//
// Unquoted scalars mean what they mean to Kubernetes' tools: yes, no, on and off are booleans.
// Aliases and merge keys (`<<`) are resolved. An error (kInvalidArgument) names the line.
Result<Value> ParseYaml(std::string_view text);

// Aliases can make a few lines expand without end. Keys count too, and each anchor and alias counts
// as a copy of its value.
struct YamlLimits {
  int values = 100'000;
  std::size_t text_mib = 4;
  // Punctuation marks within one pair of brackets. The parser keeps all that is between them in
  // memory, about 300 bytes for each mark, before the other limits can count it. Quotes, `#` and
  // closing brackets cost less, and count as a third.
  int marks = 50'000;
};

// The first document, and those after it that are not empty.
Result<std::vector<Value>> ParseYamlDocuments(std::string_view text, const YamlLimits& limits);

// Converts a text that begins with the byte order mark of UTF-16. Other texts stay as they are.
// Helm and NVIDIA's plugin read such files, and nodes have saved them. This function and the
// repairs around yaml-cpp stay because no parser alone opens all saved files: yaml-cpp lets an
// unclosed quote swallow the next fence, and libyaml refuses texts such as a comment in Latin-1.
std::string ToUtf8(std::string_view text);

// In block style. A text that a reader would take for something else is quoted.
std::string ToYaml(const Value& value);

}  // namespace ndp::doc
