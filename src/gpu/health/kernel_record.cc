#include "health/kernel_record.h"

#include <charconv>

#include "base/text.h"

namespace ndp::health {
namespace {

// Each function takes something from the start of the text, and returns whether it was there.
// Nothing is searched for: later parts of a message have process names, which tenants choose.
struct RecordText {
  std::string_view rest;

  bool Take(std::string_view word) {
    if (!rest.starts_with(word)) return false;
    rest.remove_prefix(word.size());
    return true;
  }
  bool Number(auto& out) {
    const auto [end, error] = std::from_chars(rest.data(), rest.data() + rest.size(), out);
    rest.remove_prefix(static_cast<std::size_t>(end - rest.data()));
    return error == std::errc();
  }
  // An XID's address has no function number.
  bool Address(std::string& out) {
    std::string text(rest.substr(0, rest.find_first_not_of("0123456789abcdefABCDEF:.")));
    if (text.ends_with(':')) text.pop_back();
    rest.remove_prefix(text.size());
    out = NormalizePciBusId(text.contains('.') ? text : text + ".0").value_or("");
    return !out.empty();
  }
};

// An NVSwitch is dead after these, although they lack the word "Fatal".
constexpr std::uint64_t kSwitchShutsDown = 10006;
constexpr std::uint64_t kSwitchProcessorHalted = 26006;
constexpr std::uint64_t kContainedError = 94;

bool ParseKernelMessage(RecordText text, KernelRecord& out) {
  if (text.Take("NVRM: Xid (PCI:")) {
    const bool valid = text.Address(out.pci_bus_id) &&
                       (!text.Take(" GPU-I:") || text.Number(out.gpu_instance.emplace())) &&
                       (!text.Take(" GPU-CI:") || text.Number(out.compute_instance.emplace())) &&
                       text.Take("): ") && text.Number(out.code) && text.Take(",");
    // The driver ends this message itself: whether it wants a reset now, or after a drain.
    const std::string_view rest = Trim(text.rest);
    out.asks_for_reset = out.code == kContainedError &&
                         (rest.ends_with(" RST: Yes, D-RST: No") || rest.ends_with(" D-RST: Yes"));
    return valid;
  }
  if (text.Take("NVRM: GPU ")) {
    out.code = 79;
    return text.Address(out.pci_bus_id) && text.Take(": GPU has fallen off the bus");
  }
  if (unsigned number = 0; text.Take("nvidia-nvswitch")) {
    out.kind = KernelRecord::Kind::kFatalSwitchError;
    return text.Number(number) && text.Take(": SXid (PCI:") && text.Address(out.pci_bus_id) &&
           text.Take("): ") && text.Number(out.code) &&
           (text.Take(", Fatal") || out.code == kSwitchShutsDown ||
            out.code == kSwitchProcessorHalted);
  }
  out.kind = KernelRecord::Kind::kModuleLoaded;
  return text.Take("NVRM: loading NVIDIA ");
}

}  // namespace

std::optional<KernelRecord> ParseKernelRecord(std::string_view line) {
  constexpr unsigned kLastKernelPriority = 7;       // higher ones have the facility of a program
  constexpr std::uint64_t kMaxMicros = 1ULL << 52;  // so that nanoseconds cannot overflow
  const std::size_t end = line.find(';');
  if (end == std::string_view::npos) return std::nullopt;
  RecordText head{line.substr(0, end)};
  KernelRecord record;
  unsigned priority = 0;
  std::uint64_t micros = 0;
  const bool valid = head.Number(priority) && priority <= kLastKernelPriority && head.Take(",") &&
                     head.Number(record.sequence) && head.Take(",") && head.Number(micros) &&
                     micros < kMaxMicros && ParseKernelMessage({line.substr(end + 1)}, record);
  if (!valid) return std::nullopt;
  record.time = MonoTime(std::chrono::microseconds(micros));
  return record;
}

}  // namespace ndp::health
