#include "cdi/wsl.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <filesystem>

namespace ndp::cdi {
namespace {

constexpr std::array<std::string_view, 8> kStoreFiles = {"libcuda.so.1.1",
                                                         "libcuda_loader.so",
                                                         "libnvidia-ptxjitcompiler.so.1",
                                                         "libnvidia-ml.so.1",
                                                         "libnvidia-ml_loader.so",
                                                         "libnvdxgdmal.so.1",
                                                         "nvcubins.bin",
                                                         "nvidia-smi"};

// Windows keeps each version of a driver in its own directory, and may keep old ones.
Result<std::string> NewestStore(const DriverRoot& root) {
  constexpr std::string_view kLibraries = "/usr/lib/wsl/drivers/*/libcuda.so.1.1";
  std::pair newest(std::filesystem::file_time_type::min(), std::string());
  for (const std::string& library : root.Glob(kLibraries)) {
    const std::string store(ParentPath(library));
    std::error_code error;
    const auto changed = std::filesystem::last_write_time(root.fs().Path(store), error);
    newest = std::max(newest, {changed, store});
  }
  if (!newest.second.empty()) return newest.second;
  return Error(Code::kNotFound,
               fmt::format("{} does not exist: install NVIDIA's driver in Windows", kLibraries));
}

}  // namespace

Result<GpuClass> DiscoverWsl(const Discovery& discovery) {
  const DriverRoot& root = discovery.driver();
  NDP_TRY(const std::string store, NewestStore(root));
  Device all{.name = "all"};
  NDP_TRY(AddDeviceNode(discovery, "/dev/dxg", all.edits));
  GpuClass out;
  out.Add("all", std::move(all));

  std::vector<std::string> libraries;
  for (const std::string_view name : kStoreFiles) libraries.push_back(JoinPath(store, name));
  libraries.emplace_back("/usr/lib/wsl/lib/libdxcore.so");
  std::erase_if(libraries, [&root](const std::string& path) { return !root.IsFile(path); });
  for (const std::string& path : libraries) AddMount(discovery, path, out.common);
  for (const std::string_view pattern : {"*.so*", "*.bin", "*.dll"}) {
    for (const std::string& path : root.Glob(JoinPath(store, pattern))) {
      if (std::ranges::find(libraries, path) == libraries.end()) {
        AddMount(discovery, path, out.common);
      }
    }
  }
  // The store is not in PATH.
  if (const std::string smi = JoinPath(store, "nvidia-smi"); root.IsFile(smi)) {
    AddSymlinkHook(discovery, {SymlinkArg(smi, "/usr/bin/nvidia-smi")}, out.common);
  }
  AddLdcacheHook(discovery, libraries, out.common);
  return out;
}

}  // namespace ndp::cdi
