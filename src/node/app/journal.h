// What the next instance takes over from this one: a release of the driver and the recent changes.
// Each has a file in the kubelet's directory, so an instance that notes a change cannot undo the
// release that another one has stored. Loop thread only.
#pragma once

#include <optional>
#include <vector>

#include "config/settings.h"
#include "os/part_context.h"
#include "report/node_report.h"
#include "store/stored_file.h"

namespace ndp::app {

class Journal {
 public:
  struct Release {
    WallTime since;
    std::optional<WallTime> until;
  };
  Journal(const os::PartContext& context, const config::Settings& settings);

  // None if its time is over or the node has rebooted.
  std::optional<Release> LoadRelease(WallTime now);
  void SaveRelease(const std::optional<Release>& release);
  // Of the release that was last loaded or saved.
  std::optional<WallTime> release_end() const { return release_end_; }
  std::vector<report::Change> LoadChanges() const;
  void SaveChanges(const std::vector<report::Change>& changes);
  // Before the program ends.
  void Flush();
  // For the source "journal".
  std::vector<Condition> conditions() const;

 private:
  doc::Value ToDoc(const Release& release) const;

  store::StoredFile release_, changes_;
  std::vector<report::Change> saved_;
  std::optional<WallTime> release_end_;
};

}  // namespace ndp::app
