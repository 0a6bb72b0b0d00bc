// The driver's files below a root directory, seen as a process with that root would see them: no
// symbolic link leads out of it. One thread.
#pragma once

#include <sys/stat.h>

#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/path.h"
#include "base/result.h"
#include "os/host_fs.h"
#include "os/unique_fd.h"

namespace ndp::nvml {

// Whether a CDI file can hold the path. File names can be any bytes, but JSON is UTF-8.
bool IsPrintablePath(std::string_view path);
// For paths and links whose order counts.
void AppendOnce(std::vector<std::string>& to, std::string text);

class DriverRoot {
 public:
  // `fs` must outlive it. It remembers what directories contain, so use a new object for each pass.
  explicit DriverRoot(const os::HostFs& fs);

  const os::HostFs& fs() const { return fs_; }

  // The real path, still relative to the root; nullopt if nothing is there.
  std::optional<std::string> Resolve(std::string_view path) const;
  // The real file as this process sees it; nullopt if nothing is there.
  std::optional<std::filesystem::path> Locate(std::string_view path) const;
  // For a container runtime, which follows links from outside the root: `path`, or its real path if
  // a link on the way would lead somewhere else then.
  std::string Followable(std::string_view path) const;
  // What a symbolic link says; nullopt if `path` is not one.
  std::optional<std::string> ReadLink(std::string_view path) const;
  // `path` and each link's target, up to the file.
  std::vector<std::string> LinkChain(std::string_view path) const;

  // These three follow links. A socket is a file here.
  bool IsFile(std::string_view path) const;
  bool IsDirectory(std::string_view path) const;
  bool IsExecutable(std::string_view path) const;

  // Paths that match; `*` can be in any part. A path without `*` need not exist. The number of
  // matches in the life of this object is limited.
  std::vector<std::string> Match(std::string_view pattern) const;
  // The files among them, links to files too.
  std::vector<std::string> Glob(std::string_view pattern) const;
  // The real files behind the matches of all patterns, each once.
  std::vector<std::string> FindFiles(std::span<const std::string> patterns) const;

  // Only regular files: opening a device node can have effects.
  Result<std::string> Read(std::string_view path) const;
  // The SONAME of a library; nullopt if it has none.
  Result<std::optional<std::string>> Soname(std::string_view path) const;
  bool Is32BitLibrary(std::string_view path) const;

  // Notes for people about files that were left out.
  void Note(std::string text) const { AppendOnce(notes_, std::move(text)); }
  const std::vector<std::string>& notes() const { return notes_; }

 private:
  // The path outside the root.
  std::string FileOf(std::string_view clean) const { return prefix_ + std::string(clean); }
  mode_t ModeOf(std::string_view path) const;  // 0 if nothing is there
  Result<std::string> ResolveRegular(std::string_view path) const;
  Result<os::UniqueFd> Open(std::string_view path) const;
  std::optional<std::string> ResolveDirectory(std::string_view directory) const;
  const std::vector<std::string>& List(const std::string& real_directory) const;
  // `leaves`: set if a link leads out of the root when it is followed from outside.
  std::optional<std::string> Walk(std::string_view path, bool* leaves = nullptr) const;

  const os::HostFs& fs_;
  std::string prefix_;  // the root without a slash at its end
  mutable std::map<std::string, std::optional<std::string>, std::less<>> directories_;
  mutable std::map<std::string, std::vector<std::string>> listings_;  // by real path
  mutable std::vector<std::string> notes_;
  mutable std::size_t matches_ = 0;
};

}  // namespace ndp::nvml
