// Reads objects and lists from the API server, and waits for the answers.
#pragma once

#include <cstddef>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "doc/value.h"
#include "kube/api_message.h"
#include "kubectl/access/progress.h"
#include "kubectl/access/route.h"

namespace ndp::kubectl {

struct Query {
  std::string_view what;           // for the progress: "pods"
  std::vector<std::string> paths;  // several are read at the same time
  // Only for lists, whose paths must have a query. Gets the index of the path, and each object
  // once.
  std::function<void(std::size_t, const doc::Value&)> each = nullptr;
  std::string_view fields = "{metadata}";  // of these objects, in YAML; see doc::JsonFilter
  bool quick = false;                      // wait only seconds: a broken node may never answer
  bool all_or_none = false;                // stop at the first error, and keep only one answer
};

class Cluster {
 public:
  // `limit`: for each request.
  Cluster(ApiRoute& route, Progress& progress, std::optional<Duration> limit)
      : route_(route), progress_(progress), limit_(limit) {}

  // One answer for each path, or with `all_or_none` for all. It is an error unless the whole list
  // was read.
  std::vector<kube::ApiResponse> Read(const Query& query);
  // The same for one object, and for one list.
  kube::ApiResponse Get(std::string_view what, const std::string& path);
  kube::ApiResponse ForEach(std::string_view what, const std::string& path, std::string_view fields,
                            const std::function<void(const doc::Value&)>& each);

 private:
  class Reading;

  ApiRoute& route_;
  Progress& progress_;
  const std::optional<Duration> limit_;
  bool logged_in_ = false;  // the server has answered with the newest credentials
  int logins_ = 0;          // after the first one
};

// For a part of a path or a value in a query.
std::string UrlEscaped(std::string_view text);

}  // namespace ndp::kubectl
