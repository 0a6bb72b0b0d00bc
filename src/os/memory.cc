#include "os/memory.h"

#include <link.h>
#include <malloc.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstdint>
#include <string_view>

#include "os/host_fs.h"

namespace ndp::os {
namespace {

// For dl_iterate_phdr. Only segments that cannot be written: the kernel reads those from the file
// again.
int GiveBackObject(dl_phdr_info* info, std::size_t /*size*/, void* sum) {
  const std::string_view name = info->dlpi_name;
  if (name.starts_with("linux-")) return 0;  // the vDSO, which has no file
  const auto page = static_cast<std::uintptr_t>(::getpagesize());
  for (int i = 0; i < info->dlpi_phnum; ++i) {
    const auto& segment = info->dlpi_phdr[i];
    if (segment.p_type != PT_LOAD || (segment.p_flags & PF_W) != 0) continue;
    const std::uintptr_t at = info->dlpi_addr + segment.p_vaddr;
    const std::uintptr_t begin = (at + page - 1) / page * page;
    const std::uintptr_t end = (at + segment.p_filesz) / page * page;
    if (end <= begin) continue;
    // NOLINTNEXTLINE(performance-no-int-to-ptr): the loader gives numbers.
    if (::madvise(reinterpret_cast<void*>(begin), end - begin, MADV_DONTNEED) == 0)
      *static_cast<std::size_t*>(sum) += end - begin;
  }
  return 0;
}

bool HasDebugger() {
  const auto status = HostFs("/").Read("/proc/self/status");
  return status.ok() && !status->contains("TracerPid:\t0\n");
}

}  // namespace

std::size_t GiveBackStartMemory() {
  ::malloc_trim(0);
  if (HasDebugger()) return 0;
  std::size_t sum = 0;
  ::dl_iterate_phdr(GiveBackObject, &sum);
  return sum;
}

}  // namespace ndp::os
