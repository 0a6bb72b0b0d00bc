// Paths as text.
#pragma once

#include <string>
#include <string_view>

namespace ndp {

// "/a//b/./c/../d/" becomes "/a/b/d". The result is always absolute, and ".." stops at the root.
std::string CleanPath(std::string_view path);

// Makes a relative path absolute, from the current directory. Other paths stay as they are, also an
// empty one.
std::string AbsoluteFrom(std::string_view path);

}  // namespace ndp
