// Paths as text.
#pragma once

#include <string>
#include <string_view>

namespace ndp {

// "/a//b/./c/../d/" becomes "/a/b/d". The result is always absolute, and ".." stops at the root.
std::string CleanPath(std::string_view path);

// `path` below `root`, cleaned.
std::string JoinPath(std::string_view root, std::string_view path);
std::string_view ParentPath(std::string_view path);  // "/a/b" of "/a/b/c", "/" of "/c"
std::string_view BaseName(std::string_view path);
bool IsBelow(std::string_view path, std::string_view directory);  // both clean; not for "/"
// Where a symbolic link at `link` leads if it says `target`.
std::string TargetPath(std::string_view link, std::string_view target);

// Makes a relative path absolute, from the current directory. Other paths stay as they are, also an
// empty one.
std::string AbsoluteFrom(std::string_view path);

}  // namespace ndp
