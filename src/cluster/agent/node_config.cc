#include "agent/node_config.h"

#include <utility>

#include "base/log.h"
#include "config/choice.h"
#include "os/host_fs.h"

namespace ndp::agent {
namespace {

constexpr Duration kRetry = std::chrono::seconds(5);

}  // namespace

NodeConfig::NodeConfig(os::EventLoop& loop, config::ConfigManager options, Place place, Done done)
    : options_(std::move(options)),
      place_(std::move(place)),
      done_(std::move(done)),
      loop_(loop),
      directories_(loop),
      watch_(directories_.Watch(options_.config_file_srcdir,
                                [this](os::DirectoryChange, std::string_view) {
                                  // Files are changed in several steps.
                                  if (settle_) return;
                                  settle_ = loop_.After(std::chrono::milliseconds(50), [this] {
                                    settle_.Cancel();
                                    Update();
                                  });
                                })) {}

void NodeConfig::SetLabel(const std::string& label) {
  if (std::exchange(label_, label) == label) return;
  error_.clear();
  Update();
}

void NodeConfig::Update() {
  if (!label_) return;
  const Result<bool> changed = Replace();
  const std::string error = changed.ok() ? "" : changed.error().message();
  if (std::exchange(error_, error) != error || changed.ok()) done_(changed);
}

Result<bool> NodeConfig::Replace() {
  NDP_TRY(const std::filesystem::path file, config::ChooseConfig(options_, *label_));
  const auto read = os::HostFs().Read(file.string());
  if (!read.ok() && !place_.may_dangle) return read.error();
  const std::optional<std::string> content = read.ok() ? std::optional(*read) : std::nullopt;
  std::error_code error;
  const bool same_file = std::filesystem::read_symlink(place_.link, error) == file;
  // We do not know which content was read before we started. So replace the link once in any case.
  if (same_file && replaced_ && content == content_) return false;

  const std::filesystem::path temporary =
      place_.link.parent_path() / ("." + place_.link.filename().string() + ".new");
  std::filesystem::remove(temporary, error);
  std::filesystem::create_symlink(file, temporary, error);
  if (!error) std::filesystem::rename(temporary, place_.link, error);
  if (error) {
    // The disk may be full. Nothing tells us when it is not any more.
    retry_ = loop_.After(kRetry, [this] { Update(); });
    return ErrnoError(error.value(), "replace the link " + place_.link.string());
  }
  const bool changed = !same_file || replaced_;
  content_ = content;
  replaced_ = true;
  if (changed) log::Info("configuration chosen", {{"file", file.string()}});
  return changed;
}

}  // namespace ndp::agent
