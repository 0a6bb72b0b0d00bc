// Time from a machine to its CDI file on disk.
//
// Limit: 30 ms for 8 GPUs with 7 MIG devices each and 60 driver libraries, if everything is read
// again. The library directory also has what a full Debian has there.
#include <benchmark/benchmark.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <string>

#include "cdi/build.h"
#include "os/file.h"
#include "testing/cdi_nodes.h"
#include "testing/library_files.h"

namespace ndp::cdi {
namespace {

constexpr int kGpus = 8;
constexpr int kMigPerGpu = 7;
constexpr int kLibraries = 60;
constexpr int kOtherLibraries = 2000;

void FillNode(CdiNode& node) {
  FillEightH100(node);
  const std::string directory = "/usr/lib/x86_64-linux-gnu";
  for (int i = 9; i < kLibraries; ++i) {
    node.files.Library(directory, fmt::format("libnvidia-part{}.so.550.54.15", i),
                       fmt::format("libnvidia-part{}.so.1", i));
  }
  std::vector<std::string> names;
  for (int i = 0; i < kOtherLibraries; ++i) names.push_back(fmt::format("libother{}.so.1", i));
  std::vector<std::string> paths;
  for (const std::string& name : names) {
    node.files.Library(directory, name + ".2", name);
    paths.push_back(directory + "/" + name);
  }
  std::vector<LdCacheLine> cache;
  for (std::size_t i = 0; i < names.size(); ++i) cache.push_back({names[i], paths[i]});
  node.files.File("/etc/ld.so.cache", LdCacheFile(cache));
  unsigned cap = 3;
  for (inventory::Gpu& gpu : node.machine.gpus) {
    for (unsigned slot = 0; slot < kMigPerGpu; ++slot, cap += 2) {
      AddMig(gpu, slot, fmt::format("MIG-{}-{}", gpu.index, slot), cap, cap + 1);
      node.files.Device(fmt::format("/dev/nvidia-caps/nvidia-cap{}", cap), 236, cap, 0444);
      node.files.Device(fmt::format("/dev/nvidia-caps/nvidia-cap{}", cap + 1), 236, cap + 1, 0444);
    }
  }
}

// Real device nodes if this process may make them. Otherwise dev.list is read again for each node,
// which does not happen on real machines.
void MakeRealNodes(const CdiNode& node) {
  std::ifstream list(node.files.Path("/dev.list"));
  std::string path;
  std::string kind;
  unsigned major = 0;
  unsigned minor = 0;
  unsigned mode = 0;
  unsigned gid = 0;
  while (list >> path >> kind >> major >> minor >> std::oct >> mode >> std::dec >> gid) {
    const std::filesystem::path file = node.files.Path(path);
    std::filesystem::create_directories(file.parent_path());
    if (mknod(file.c_str(), S_IFCHR | mode, makedev(major, minor)) != 0) return;
  }
  std::filesystem::remove(node.files.Path("/dev.list"));
}

void BM_SnapshotToFile(benchmark::State& state) {
  // /var/run is in memory too. On a disk, creating files can take most of the time.
  if (std::filesystem::is_directory("/dev/shm")) setenv("TMPDIR", "/dev/shm", 0);
  CdiNode node;
  FillNode(node);
  MakeRealNodes(node);
  TempDir out;
  CdiOptions options;
  options.environment = {
      .path = {"/usr/bin"}, .data_dirs = {"/usr/share"}, .kernel_release = "6.1"};
  for (auto _ : state) {
    state.PauseTiming();
    std::filesystem::remove(out / "gpu.json");
    state.ResumeTiming();
    const Built built = Build(options, node.machine, node.files.fs(), node.files.fs());
    const auto written = os::AtomicWriteFile(out / "gpu.json", ToJson(built.specs.at(0)));
    if (!written.ok() || built.specs[0].devices.size() != kGpus * kMigPerGpu) {
      state.SkipWithError("no specification of all devices");
      break;
    }
  }
}
BENCHMARK(BM_SnapshotToFile)->Unit(benchmark::kMillisecond);

}  // namespace
}  // namespace ndp::cdi
