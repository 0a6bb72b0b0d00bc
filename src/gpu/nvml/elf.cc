#include "nvml/elf.h"

#include <elf.h>
#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <cstring>
#include <vector>

namespace ndp::nvml {
namespace {

static_assert(std::endian::native == std::endian::little);

// NVIDIA's libraries have fewer than 20 program headers and 100 dynamic entries.
constexpr std::size_t kMaxEntries = 4096;
constexpr std::size_t kMaxSoname = 255;

Error Broken(std::string_view what) {
  return {Code::kInvalidArgument, fmt::format("not a usable ELF file: {}", what)};
}

template <typename T>
Result<std::vector<T>> ReadTable(const ReadAt& read, std::uint64_t offset, std::size_t count,
                                 std::string_view what) {
  if (count > kMaxEntries) return Broken(what);
  std::vector<T> table(count);
  if (count == 0) return table;
  if (read(offset, std::as_writable_bytes(std::span(table))) != count * sizeof(T)) {
    return Broken(what);
  }
  return table;
}

}  // namespace

// Reads what the dynamic loader reads: program headers, then the dynamic entries.
Result<std::optional<std::string>> ReadSoname(const ReadAt& read) {
  NDP_TRY(const auto headers, ReadTable<Elf64_Ehdr>(read, 0, 1, "too short"));
  const Elf64_Ehdr& header = headers[0];
  if (std::memcmp(header.e_ident, ELFMAG, SELFMAG) != 0) return Broken("no ELF magic");
  if (header.e_ident[EI_CLASS] != ELFCLASS64 || header.e_ident[EI_DATA] != ELFDATA2LSB) {
    return Broken("not 64-bit little-endian");
  }
  // At the end of the file: they are missing in a library that was cut off.
  NDP_TRY(ReadTable<Elf64_Shdr>(read, header.e_shoff, header.e_shnum, "section headers"));
  NDP_TRY(const auto segments,
          ReadTable<Elf64_Phdr>(read, header.e_phoff, header.e_phnum, "program headers"));
  const auto dynamic = std::ranges::find(segments, Elf64_Word{PT_DYNAMIC}, &Elf64_Phdr::p_type);
  if (dynamic == segments.end()) return std::optional<std::string>();
  NDP_TRY(const auto entries,
          ReadTable<Elf64_Dyn>(read, dynamic->p_offset, dynamic->p_filesz / sizeof(Elf64_Dyn),
                               "dynamic entries"));
  std::uint64_t strings = 0;  // address of the string table
  std::optional<std::uint64_t> soname;
  for (const Elf64_Dyn& entry : entries) {
    if (entry.d_tag == DT_NULL) break;
    if (entry.d_tag == DT_STRTAB) strings = entry.d_un.d_ptr;
    if (entry.d_tag != DT_SONAME) continue;
    if (soname) return Broken("more than one SONAME");
    soname = entry.d_un.d_val;
  }
  if (!soname) return std::optional<std::string>();
  const auto load = std::ranges::find_if(segments, [strings](const Elf64_Phdr& segment) {
    return segment.p_type == PT_LOAD && strings >= segment.p_vaddr &&
           strings - segment.p_vaddr < segment.p_filesz;
  });
  if (load == segments.end()) return Broken("no string table");
  std::string text(kMaxSoname + 1, '\0');
  const std::size_t got = read(load->p_offset + (strings - load->p_vaddr) + *soname,
                               std::as_writable_bytes(std::span(text)));
  const std::size_t end = text.substr(0, got).find('\0');
  if (end == std::string::npos) return Broken("the SONAME does not end");
  text.resize(end);
  return std::optional(std::move(text));
}

}  // namespace ndp::nvml
