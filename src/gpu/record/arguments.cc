#include "record/arguments.h"

#include <algorithm>
#include <bit>
#include <charconv>
#include <cstring>

namespace ndp::record {
namespace {

using nvml::Parameter;
using enum nvml::Parameter::Kind;

static_assert(std::endian::native == std::endian::little);

char* Pointer(std::uintptr_t word) { return std::bit_cast<char*>(word); }

std::uint64_t LoadNumber(const void* from, std::size_t size) {
  std::uint64_t number = 0;
  std::memcpy(&number, from, size);
  return number;
}

void StoreNumber(char* to, std::size_t size, std::string_view text, int base) {
  std::uint64_t number = 0;
  std::from_chars(text.begin(), text.end(), number, base);
  std::memcpy(to, &number, size);
}

std::string HandleText(std::uint32_t name) {
  name = std::byteswap(name);
  return "#" + ToHex({reinterpret_cast<const char*>(&name), sizeof name});
}

std::string StructText(const Parameter& parameter, const char* item,
                       const Arguments::HandleName& name) {
  std::string bytes(item, parameter.size);
  if (parameter.handle_at >= 0) {
    const std::uint64_t named = name(LoadNumber(item + parameter.handle_at, sizeof(void*)), "");
    std::memcpy(bytes.data() + parameter.handle_at, &named, sizeof(void*));
  }
  std::string text = ToHex(bytes);
  // With its dashes, a UUID is found and replaced like all others.
  if (parameter.uuid_at >= 0) {
    for (const int dash : {20, 16, 12, 8}) text.insert(2 * parameter.uuid_at + dash, "-");
  }
  return text;
}

void StoreItem(const Parameter& parameter, char* item, std::string_view text) {
  if (parameter.kind == kNumberOut) {
    StoreNumber(item, parameter.size, text, 10);
  } else if (parameter.kind == kHandleOut) {
    if (text.starts_with('#')) StoreNumber(item, parameter.size, text.substr(1), 16);
  } else {
    FromHex(text).value_or("").copy(item, parameter.size);
  }
}

}  // namespace

// Not Abseil's, because the simulator compiles this file into a library that links no other.
std::string ToHex(std::string_view bytes) {
  constexpr std::string_view kDigits = "0123456789abcdef";
  std::string text;
  for (const unsigned char byte : bytes) text += {kDigits[byte >> 4U], kDigits[byte & 15U]};
  return text;
}

std::optional<std::string> FromHex(std::string_view text) {
  std::string bytes;
  while (!text.empty()) {
    if (text.starts_with('-')) text.remove_prefix(1);
    const std::string_view pair = text.substr(0, 2);
    unsigned char byte = 0;
    if (pair.size() != 2 || std::from_chars(pair.begin(), pair.end(), byte, 16).ptr != pair.end()) {
      return std::nullopt;
    }
    bytes += static_cast<char>(byte);
    text.remove_prefix(2);
  }
  return bytes;
}

std::string CallKey(std::string_view function, std::span<const std::string> inputs) {
  std::string key(function);
  for (const std::string& input : inputs) key.append(",").append(input);
  return key;
}

Texts WithSampledGpu(std::string_view function, Texts inputs) {
  thread_local std::string gpu;
  if (function == "nvmlGpmSampleGet") gpu = inputs.front();
  if (function == "nvmlGpmMetricsGet") inputs.push_back(gpu);
  return inputs;
}

Arguments::Arguments(nvml::Signature signature, const nvml::Words& words)
    : signature_(signature), words_(words) {
  for (std::size_t i = 0; i < signature_.size(); ++i) room_[i] = Length(i);
}

bool Arguments::IsCount(std::size_t index) const {
  return std::ranges::any_of(signature_, [index](const Parameter& parameter) {
    return parameter.count == static_cast<int>(index);
  });
}

// Of an output, as the arguments say now.
std::size_t Arguments::Length(std::size_t index) const {
  const Parameter& parameter = signature_[index];
  if (parameter.kind < kTextOut || words_[index] == 0) return 0;
  if (parameter.count < 0) return 1;
  const Parameter& count = signature_[parameter.count];
  const std::uintptr_t& word = words_[parameter.count];
  if (count.kind == kNumber) return LoadNumber(&word, count.size);
  return word == 0 ? 0 : LoadNumber(Pointer(word), count.size);
}

Texts Arguments::Inputs(const HandleName& name) const {
  Texts texts(signature_.size());
  for (std::size_t i = 0; i < signature_.size(); ++i) {
    const Parameter& parameter = signature_[i];
    const char* pointer = Pointer(words_[i]);
    if (parameter.kind == kNumber) {
      // The size of a buffer is left out, so that a later version of ndp may change it.
      if (!IsCount(i)) texts[i] = std::to_string(LoadNumber(&words_[i], parameter.size));
    } else if (parameter.kind == kHandle) {
      texts[i] = HandleText(name(words_[i], ""));
    } else if (pointer == nullptr || (parameter.count >= 0 && room_[i] == 0)) {
      texts[i] = "none";
    } else if (parameter.kind == kText) {
      texts[i] = pointer;
    } else if (parameter.input != 0) {
      for (std::size_t item = 0; item < std::max<std::size_t>(room_[i], 1); ++item) {
        if (item != 0) texts[i] += ' ';
        texts[i] += ToHex({pointer + item * parameter.size, parameter.input});
      }
    }
  }
  return texts;
}

Texts Arguments::Outputs(bool success, const HandleName& name) const {
  Texts texts(signature_.size());
  for (std::size_t i = 0; i < signature_.size(); ++i) {
    const Parameter& parameter = signature_[i];
    const std::size_t length = std::min<std::size_t>(Length(i), room_[i]);
    if (length == 0 || (!success && !IsCount(i))) continue;
    const char* item = Pointer(words_[i]);
    if (parameter.kind == kTextOut) {
      texts[i].assign(item, strnlen(item, length));
      continue;
    }
    for (std::size_t n = 0; n < length; ++n, item += parameter.size) {
      if (n != 0) texts[i] += ' ';
      if (parameter.kind == kNumberOut) {
        texts[i] += std::to_string(LoadNumber(item, parameter.size));
      } else if (parameter.kind == kHandleOut) {
        const std::string place = std::to_string(n * signature_.size() + i);
        texts[i] += HandleText(name(LoadNumber(item, parameter.size), place));
      } else {
        texts[i] += StructText(parameter, item, name);
      }
    }
  }
  return texts;
}

void Arguments::Fill(std::span<const std::string> outputs) const {
  for (std::size_t i = 0; i < std::min(signature_.size(), outputs.size()); ++i) {
    const Parameter& parameter = signature_[i];
    if (room_[i] == 0) continue;
    char* item = Pointer(words_[i]);
    std::string_view rest = outputs[i];
    if (parameter.kind == kTextOut) {
      item[rest.copy(item, room_[i] - 1)] = '\0';
      continue;
    }
    for (std::size_t n = 0; n < room_[i] && !rest.empty(); ++n, item += parameter.size) {
      const std::string_view text = rest.substr(0, rest.find(' '));
      rest.remove_prefix(std::min(rest.size(), text.size() + 1));
      StoreItem(parameter, item, text);
    }
  }
  // A caller may trust that a list is not longer than its room.
  for (std::size_t i = 0; i < signature_.size(); ++i) {
    if (room_[i] != 0 && Length(i) > room_[i]) {
      const auto count = static_cast<std::uint8_t>(signature_[i].count);
      std::memcpy(Pointer(words_[count]), &room_[i], signature_[count].size);
    }
  }
}

}  // namespace ndp::record
