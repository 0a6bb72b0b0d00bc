// What one ListAndWatch stream does next. It gets the full list for each version. If several
// versions come during a write, only the last one is sent. Pure.
#pragma once

#include <cstdint>

namespace ndp::deviceplugin {

class ListStream {
 public:
  enum class Step {
    kWait,
    kWrite,   // send version(), and then call OnWritten
    kFinish,  // end the call
  };

  // There is a new list. Versions only grow.
  void Offer(std::uint64_t version) {
    if (!ending_) wanted_ = version;
  }
  // End after the last version has been sent.
  void EndAfterOffered() { ending_ = true; }
  // End after the write that has started, if there is one.
  void EndNow();
  // The client has gone, or a write has failed.
  void OnBroken() { EndNow(); }
  void OnWritten() { busy_ = false; }

  // What to do now. The caller must do it.
  Step Next();

  // Of the last kWrite.
  std::uint64_t version() const { return begun_; }

 private:
  std::uint64_t wanted_ = 0;
  std::uint64_t begun_ = 0;
  bool busy_ = false;
  bool ending_ = false;
  bool finished_ = false;
};

inline void ListStream::EndNow() {
  ending_ = true;
  wanted_ = begun_;
}

inline ListStream::Step ListStream::Next() {
  if (busy_ || finished_) return Step::kWait;
  if (wanted_ > begun_) {
    begun_ = wanted_;
    busy_ = true;
    return Step::kWrite;
  }
  if (!ending_) return Step::kWait;
  finished_ = true;
  return Step::kFinish;
}

}  // namespace ndp::deviceplugin
