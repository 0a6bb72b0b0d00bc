#include "maintenance/mig_files.h"

#include <filesystem>
#include <utility>
#include <vector>

#include "base/one_line.h"
#include "doc/fields.h"
#include "os/host_fs.h"
#include "report/mig_labels.h"
#include "store/file.h"

namespace ndp::maintenance {
namespace {

struct PlacesFormat {
  static void Fields(auto& io, doc::Is<nvml::GpuInstance> auto& instance) {
    io("profileId", instance.profile_id);
    io("start", instance.placement.start);
    io("size", instance.placement.size);
    io("computeSlices", instance.compute_slices);
  }
};

bool HasMigManagerService(const std::string& root) {
  std::error_code error;
  return std::filesystem::is_symlink(
      os::HostFs(root).Path(
          "/etc/systemd/system/multi-user.target.wants/nvidia-mig-manager.service"),
      error);
}

}  // namespace

std::string MigLabelsPath(const config::Settings& settings) {
  const std::string& directory = settings.cluster.agent_dir;
  return directory.empty() ? "" : directory + "/" + report::kMigLabelsFile;
}

MigChoice ReadMigChoice(const config::Settings& settings) {
  if (!settings.mig.on()) return {};
  MigChoice choice{.name = settings.mig.layout, .lacks_labels = settings.mig.from_label};
  if (const std::string path = MigLabelsPath(settings); !path.empty()) {
    const doc::Value file = store::ReadJson(path).value_or({});
    choice.lacks_labels =
        file.is_null() && (settings.mig.from_label || settings.mig.expects_labels);
    const std::string label = file.At("labels").TextAt(report::kMigConfigLabel);
    if (settings.mig.from_label && !label.empty()) choice.name = OneLine(label);
    // The operator also sets it to "paused-for-…".
    const std::string manager = file.At("labels").TextAt(report::kMigManagerLabel);
    if (!manager.empty() && manager != "false") {
      choice.manager = std::string("the node has the label ") + report::kMigManagerLabel;
    }
  }
  if (HasMigManagerService(settings.common.host_root) ||
      HasMigManagerService(settings.common.driver_root_ctr_path)) {
    choice.manager = "nvidia-mig-manager.service is enabled";
  }
  if (!choice.name.empty()) {
    choice.layout.emplace(config::LoadMigLayout(choice.name, settings));
    if (choice.layout->ok()) choice.text = config::MigConfigsText(choice.name, **choice.layout);
  }
  return choice;
}

MigPlaces MigPlacesFromDoc(const doc::Value& document) {
  return doc::Read<MigPlaces>(PlacesFormat(), document.At("gpus"));
}

doc::Value MigPlacesToDoc(const MigPlaces& places) {
  return doc::MapOf({{"gpus", doc::Write(PlacesFormat(), places)}});
}

MigRecord MigRecordFromDoc(const doc::Value& document) {
  MigRecord record{.name = document.TextAt("name"), .text = document.TextAt("migConfigs")};
  if (auto layout = config::ParseMigLayout(record.name, record.text)) {
    record.layout = *std::move(layout);
  }
  for (const doc::Value& gpu : document.At("divided").items()) record.divided.insert(gpu.Text());
  return record;
}

MigRecord MigRecordFromPlaces(const MigPlaces& places) {
  MigRecord record;
  for (const auto& [gpu, instances] : places) {
    if (!instances.empty()) record.divided.insert(gpu);
  }
  return record;
}

doc::Value MigRecordToDoc(const MigRecord& record) {
  return doc::MapOf(
      {{"name", record.name},
       {"migConfigs", record.text},
       {"divided", std::vector<doc::Value>(record.divided.begin(), record.divided.end())}});
}

}  // namespace ndp::maintenance
