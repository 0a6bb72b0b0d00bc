#include "agent/file_for_plugin.h"

#include "base/log.h"
#include "os/file.h"

namespace ndp::agent {

void FileForPlugin::Write(const std::string& content) {
  const auto written = os::AtomicWriteFile(path_, content);
  if (written.ok()) return retry_.Cancel();
  if (!retry_) log::Warning(trouble_, {{"error", written.error().message()}});
  retry_ = loop_.After(std::chrono::seconds(5), [this, content] { Write(content); });
}

}  // namespace ndp::agent
