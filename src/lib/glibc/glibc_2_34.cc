// Debian 12's static libraries call three functions that glibc 2.34 lacks. The linker sends these
// calls here (--wrap in cmake/StaticLibraries.cmake). Shared libraries keep using glibc's.
#include <dlfcn.h>
#include <link.h>
#include <sys/random.h>

#include <cerrno>
#include <cstdint>
#include <cstdlib>
#include <span>

namespace ndp::glibc {

// For libevent and std::random_device.
void RandomBytes(void* buffer, std::size_t size) asm("__wrap_arc4random_buf");
std::uint32_t RandomNumber() asm("__wrap_arc4random");
// For exceptions. Sets only the field that the unwinder reads.
int FindObject(void* address, dl_find_object* result) asm("__wrap__dl_find_object");

void RandomBytes(void* buffer, std::size_t size) {
  std::span rest(static_cast<char*>(buffer), size);
  while (!rest.empty()) {
    const ssize_t got = getrandom(rest.data(), rest.size(), 0);
    if (got < 0 && errno != EINTR) std::abort();  // callers expect no error
    if (got > 0) rest = rest.subspan(static_cast<std::size_t>(got));
  }
}

std::uint32_t RandomNumber() {
  std::uint32_t number = 0;
  RandomBytes(&number, sizeof number);
  return number;
}

int FindObject(void* address, dl_find_object* result) {
  static_assert(DLFO_STRUCT_HAS_EH_DBASE == 0 && DLFO_STRUCT_HAS_EH_COUNT == 0);
  struct Search {
    std::uintptr_t address = 0;
    std::uintptr_t frames = 0;
  } found{.address = reinterpret_cast<std::uintptr_t>(address)};
  const auto visit = [](dl_phdr_info* object, std::size_t /*size*/, void* data) {
    Search& search = *static_cast<Search*>(data);
    search.frames = 0;
    int contains = 0;
    for (const auto& segment : std::span(object->dlpi_phdr, object->dlpi_phnum)) {
      const std::uintptr_t start = object->dlpi_addr + segment.p_vaddr;
      if (segment.p_type == PT_LOAD && search.address - start < segment.p_memsz) contains = 1;
      if (segment.p_type == PT_GNU_EH_FRAME) search.frames = start;
    }
    return contains;
  };
  if (dl_iterate_phdr(visit, &found) == 0) return -1;
  *result = {};
  // NOLINTNEXTLINE(performance-no-int-to-ptr): the loader gives addresses as numbers
  result->dlfo_eh_frame = reinterpret_cast<void*>(found.frames);
  return 0;
}

}  // namespace ndp::glibc
