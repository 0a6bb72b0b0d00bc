// Watches objects of the API server: reads a list, and then the changes over one long request.
// After a lost connection it continues where it was. Needs the rights `list` and `watch`. Loop
// thread only.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "doc/value.h"
#include "kube/api_client.h"

namespace ndp::kube {

class ApiWatch {
 public:
  enum class Change { kSet, kDeleted };
  // kSet: the object exists. It is new, or has changed, or the watch had to read the list again.
  // kDeleted may be missing if the watch could not connect for minutes.
  using Changed = std::function<void(Change, const doc::Value& object)>;
  // `error`: why the watch does not work; empty when it works again. Called only when this changes.
  using Trouble = std::function<void(const std::string& error)>;
  enum class Read { kMetadata, kWholeObjects };
  static constexpr Duration kLongestSilence = std::chrono::seconds(150);

  // `path` has the selector: "/api/v1/nodes?fieldSelector=metadata.name%3Dn1". A proxy can keep a
  // dead connection open, so one that is silent for too long is replaced. The server usually sends
  // a bookmark each minute.
  ApiWatch(ApiClient& client, std::string path, Changed changed, Trouble trouble,
           Duration longest_silence = kLongestSilence, Read read = Read::kMetadata);
  // Calls `listed` after each list, which may lack objects for which no kDeleted came.
  void AfterEachList(std::function<void()> listed);
  // Whether the server has refused the last list because a right is missing.
  bool forbidden() const;
  ~ApiWatch();
  ApiWatch(const ApiWatch&) = delete;
  ApiWatch& operator=(const ApiWatch&) = delete;

 private:
  struct State;
  std::shared_ptr<State> state_;
};

}  // namespace ndp::kube
