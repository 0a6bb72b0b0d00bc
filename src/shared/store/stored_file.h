// Keeps the state of a part in a file of the table. It tries again after a failure, writes the file
// again if it is deleted, and syncs it and renews its spare on another thread. It never waits for a
// lock. Loop thread only.
//
//   store::StoredFile file(context, store::File(store::Id::kChanges, place));
//   file.Save(doc::MapOf({{"changes", list}}));
//   if (const auto trouble = file.trouble()) conditions.push_back(*trouble);
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "base/conditions.h"
#include "base/result.h"
#include "doc/value.h"
#include "os/part_context.h"
#include "store/file.h"

namespace ndp::store {

// The condition for a file that cannot be written.
Condition NotSaved(const Row& row, const std::string& why);

class StoredFile {
 public:
  StoredFile(os::PartContext context, File file);
  StoredFile(const StoredFile&) = delete;
  StoredFile& operator=(const StoredFile&) = delete;

  const File& file() const { return file_; }
  // Null, with a warning in the log, if the file cannot be read.
  doc::Value Load() const;

  // Writes now. `change` is called again for each later try.
  void SaveMerged(File::Change change);
  void Save(doc::Value content);
  // The same, but they write only if the file is missing, now or later.
  void KeepMerged(File::Change change);
  void Keep(doc::Value content);
  // One try, for a change that is refused if it cannot be stored.
  Status Try(const File::Change& change);
  // Writes now what waits for another try.
  void Flush();
  // What is kept is written to the new path.
  void MoveTo(File file);

  // Whether a write waits for another try.
  bool pending() const { return static_cast<bool>(write_timer_); }
  // Calls `done` when all that was written is on the disk, or has failed to get there.
  void WhenSynced(std::function<void(const Status&)> done);
  // An update is asked for when this changes.
  std::optional<Condition> trouble() const;

 private:
  void Watch();
  void OnDirectoryChange();
  void Write();
  void SyncIn(Duration delay);
  void StartSync();
  void SetError(std::string& error, std::string text);

  const os::PartContext context_;
  File file_;
  File::Change change_;     // null if there is nothing to keep
  bool only_kept_ = false;  // change_ is from Keep
  int failures_ = 0;        // of writes, in a row
  std::string write_error_, sync_error_;

  bool sync_wanted_ = false;
  std::vector<std::function<void(const Status&)>> waiting_;  // for the next sync
  std::shared_ptr<const bool> syncing_;  // the thread's result counts only while this exists
  std::jthread sync_thread_;

  std::unique_ptr<os::DirectoryWatch> watch_;
  os::EventLoop::Handle write_timer_, sync_timer_;
};

}  // namespace ndp::store
