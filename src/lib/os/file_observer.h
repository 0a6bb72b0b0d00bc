// Tells a recording which files of the node this process looks at.
#pragma once

#include <string_view>

namespace ndp::os {

enum class FileAccess {
  kLook,        // any use of the path
  kDriverLook,  // the same, in the search for the driver's files
  kList,
  kRead,  // `text` is the content
  kLine,  // `text` is one more line of a log
};

// Null unless a recording runs. It is set before any thread starts. `path` includes the root.
inline void (*file_observer)(FileAccess access, std::string_view path,
                             std::string_view text) = nullptr;

inline void ObserveFile(FileAccess access, std::string_view path, std::string_view text = {}) {
  if (file_observer != nullptr) [[unlikely]] {
    file_observer(access, path, text);
  }
}

}  // namespace ndp::os
