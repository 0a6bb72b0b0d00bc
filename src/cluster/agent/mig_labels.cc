#include "agent/mig_labels.h"

#include <utility>

#include "doc/json.h"
#include "report/mig_labels.h"

namespace ndp::agent {

MigLabels::MigLabels(os::EventLoop& loop, const std::filesystem::path& agent_directory)
    : file_(loop, agent_directory / report::kMigLabelsFile, "cannot pass on the MIG labels") {}

bool MigLabels::OnNode(const doc::Value& metadata) {
  doc::Value now = doc::Value::Map();
  for (const char* name : {report::kMigConfigLabel, report::kMigManagerLabel}) {
    now.Set(name, metadata.At("labels").TextAt(name));
  }
  if (std::exchange(labels_, now) == now) return false;
  file_.Write(doc::ToJson(doc::MapOf({{"version", 1}, {"labels", labels_}})) + "\n");
  return true;
}

labels::Labels MigLabels::LabelsOf(const report::NodeReport& node) const {
  labels::Labels all = node.labels;
  const std::string wanted = labels_.TextAt(report::kMigConfigLabel);
  if (all.contains(report::kMigStateLabel) && node.mig_layout && !wanted.empty() &&
      wanted != node.mig_layout->name) {
    all[report::kMigStateLabel] = report::kMigPending;
  }
  return all;
}

}  // namespace ndp::agent
