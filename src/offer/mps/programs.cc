#include "mps/programs.h"

#include <dlfcn.h>
#include <fmt/format.h>
#include <gnu/lib-names.h>
#include <link.h>
#include <unistd.h>

#include <algorithm>
#include <optional>
#include <string_view>

#include "base/text.h"
#include "config/load.h"
#include "nvml/driver_search.h"
#include "os/host_fs.h"

namespace ndp::mps {
namespace {

namespace fs = std::filesystem;

std::string OwnPath() { return config::ProcessEnv("PATH").value_or("/bin:/usr/bin"); }

fs::path OwnLibcDirectory() {
  void* libc = dlopen(LIBC_SO, RTLD_LAZY | RTLD_NOLOAD);
  if (libc == nullptr) return {};
  link_map* map = nullptr;
  const bool known = dlinfo(libc, RTLD_DI_LINKMAP, static_cast<void*>(&map)) == 0;
  const fs::path file = known ? map->l_name : "";
  dlclose(libc);
  return file.parent_path();
}

std::string SearchPath(std::string_view name, std::vector<std::string> directories) {
  std::erase(directories, "");  // an empty entry means the working directory
  return fmt::format("{}={}", name, Join(directories, ":"));
}

}  // namespace

MpsPrograms FindPrograms(const fs::path& driver_root) {
  const os::HostFs files(driver_root);
  const nvml::DriverRoot root(files);
  nvml::DriverSearch search(root);
  const auto locate = [&](const std::optional<std::string>& on_node) {
    return on_node ? root.Locate(*on_node).value_or(fs::path()) : fs::path();
  };
  const std::string path = OwnPath();
  const auto program = [&](const char* name) {
    for (const std::string_view directory : Split(path, ':')) {
      fs::path file = fs::path(directory) / name;
      if (access(file.c_str(), X_OK) == 0) return file;
    }
    return locate(search.Program(name));
  };
  return {.control = program(kControlProgram),
          .server = program(kServerProgram),
          .libcuda = locate(search.Library("libcuda.so.1"))};
}

std::vector<std::string> ProgramEnvironment(const MpsPrograms& programs,
                                            std::vector<std::string> variables) {
  variables.push_back(SearchPath("PATH", {OwnPath(), programs.server.parent_path()}));
  if (!programs.libcuda.empty()) {
    // The node's C library may be next to libcuda. It does not work with the image's loader.
    variables.push_back(
        SearchPath("LD_LIBRARY_PATH", {config::ProcessEnv("LD_LIBRARY_PATH").value_or(""),
                                       OwnLibcDirectory(), programs.libcuda.parent_path()}));
  }
  const auto name = [](std::string_view entry) { return entry.substr(0, entry.find('=')); };
  for (char** entry = environ; *entry != nullptr; ++entry) {
    if (name(*entry) == "CUDA_VISIBLE_DEVICES") continue;  // only the resource selects GPUs
    if (std::ranges::find(variables, name(*entry), name) == variables.end()) {
      variables.emplace_back(*entry);
    }
  }
  return variables;
}

}  // namespace ndp::mps
