// The flags that all commands of kubectl have, such as --as and --server. Pure, any thread.
#pragma once

#include <string>
#include <string_view>
#include <vector>

namespace ndp::kubectl {

struct KubectlFlags {
  // Removes them from the command line, except those that `kubectl ndp` has itself.
  static KubectlFlags TakeFrom(std::vector<std::string>& args);
  // Whether the next argument is the value of this one, also for the flags of `kubectl ndp`.
  static bool ValueFollows(const std::string& arg);

  std::vector<std::string> given;  // each as "--name=value"

  // The last value of "--name"; empty if there is none.
  std::string ValueOf(std::string_view name) const;
  bool AllowCompression() const { return ValueOf("--disable-compression") != "true"; }
};

}  // namespace ndp::kubectl
