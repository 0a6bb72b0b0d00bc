// The file `.ndp-claims`, which all instances on the node share. Each change reads it again under
// its lock, so no two instances can give a device twice. The file exists only once the node has
// used DRA; before that, an update does not touch the disk. Loop thread only.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/conditions.h"
#include "base/result.h"
#include "config/settings.h"
#include "dra/state.h"
#include "os/file.h"
#include "os/part_context.h"
#include "store/stored_file.h"

namespace ndp::holders {

class ClaimStore {
 public:
  ClaimStore(os::PartContext context, const config::Settings& settings)
      : context_(std::move(context)), settings_(settings) {}
  ClaimStore(const ClaimStore&) = delete;
  ClaimStore& operator=(const ClaimStore&) = delete;

  void Start();
  // Reads the file if it has changed. Writes it again if it is deleted or damaged.
  void Read();
  const dra::State& state() const { return state_; }
  // Whether the node has ever used DRA.
  bool exists() const { return exists_; }
  // False if the file cannot be read. Then state() has what the CDI files tell.
  bool known() const { return read_error_.empty(); }
  const std::string& boot_id() { return file().file().place().boot_id; }

  // An error of `change` is returned, and nothing is written. If another instance has the lock, the
  // error is kUnavailable, and an update follows in a moment.
  Status Change(const std::function<Status(dra::State&)>& change);
  // Adds the claims that only have a CDI file. `beside_driver`: another driver may get the calls
  // for ours, so they are doubted.
  Status Adopt(bool beside_driver);
  std::optional<Condition> trouble() const;

 private:
  store::StoredFile& file();
  void Load();

  const os::PartContext context_;
  const config::Settings& settings_;
  std::filesystem::path path_;
  std::unique_ptr<os::DirectoryWatch> watch_;
  std::unique_ptr<store::StoredFile> file_;  // null until it is needed
  bool may_exist_ = true;
  bool exists_ = false;
  bool damaged_ = false;
  std::optional<os::FileIdentity> version_;  // of what state_ was read from
  dra::State state_;
  std::string read_error_, write_error_;
  os::EventLoop::Handle retry_timer_;
};

}  // namespace ndp::holders
