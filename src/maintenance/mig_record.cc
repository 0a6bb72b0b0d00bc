#include "maintenance/mig_record.h"

#include <utility>
#include <vector>

namespace ndp::maintenance {

MigRecord::MigRecord(const os::PartContext& context, const store::Place& place)
    : file_(context, store::File(store::Id::kMigLayout, place)) {
  const doc::Value stored = file_.Load();
  if (stored.is_null()) {
    // An earlier release has stored only the places of its instances.
    const doc::Value places = store::File(store::Id::kMigPlaces, place).Read().value_or({});
    for (const doc::Value::Entry& gpu : places.At("gpus").entries()) {
      SetDivided(gpu.key, !gpu.value.items().empty());
    }
    return;
  }
  name_ = stored.TextAt("name");
  text_ = stored.TextAt("migConfigs");
  for (const doc::Value& gpu : stored.At("divided").items()) divided_.insert(gpu.Text());
  file_.Keep(Document());
}

Result<config::MigLayout> MigRecord::Layout() const { return config::ParseMigLayout(name_, text_); }

void MigRecord::SetLayout(const std::string& name, const config::MigLayout& layout) {
  std::string text = config::MigConfigsText(name, layout);
  if (name == name_ && text == text_) return;
  name_ = name;
  text_ = std::move(text);
  unsaved_ = true;
}

void MigRecord::ForgetLayout() {
  if (name_.empty()) return;
  name_.clear();
  text_.clear();
  unsaved_ = true;
}

void MigRecord::SetDivided(const std::string& gpu, bool divided) {
  if (divided ? divided_.insert(gpu).second : divided_.erase(gpu) > 0) unsaved_ = true;
}

void MigRecord::Save() {
  unsaved_ = false;
  file_.Save(Document());
}

doc::Value MigRecord::Document() const {
  return doc::MapOf({{"name", name_},
                     {"migConfigs", text_},
                     {"divided", std::vector<doc::Value>(divided_.begin(), divided_.end())}});
}

}  // namespace ndp::maintenance
