// What MIG layouts have done to this node, stored over reboots. Loop thread only.
#pragma once

#include <optional>
#include <set>
#include <string>

#include "config/mig_configs.h"
#include "os/part_context.h"
#include "store/stored_file.h"

namespace ndp::maintenance {

class MigRecord {
 public:
  MigRecord(const os::PartContext& context, const store::Place& place);

  // The last layout that worked. If there is none, the name is empty and the layout is an error.
  const std::string& name() const { return name_; }
  Result<config::MigLayout> Layout() const;
  void SetLayout(const std::string& name, const config::MigLayout& layout);
  void ForgetLayout();

  // Whether a layout has asked for MIG mode on this GPU, and it was not seen without it since.
  bool IsDivided(const std::string& gpu) const { return divided_.contains(gpu); }
  void SetDivided(const std::string& gpu, bool divided);

  bool unsaved() const { return unsaved_; }
  void Save();
  std::optional<Condition> trouble() const { return file_.trouble(); }

 private:
  doc::Value Document() const;

  store::StoredFile file_;
  std::string name_;
  std::string text_;  // see config::MigConfigsText
  std::set<std::string> divided_;
  bool unsaved_ = false;
};

}  // namespace ndp::maintenance
