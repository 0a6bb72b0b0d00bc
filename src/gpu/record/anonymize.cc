#include "record/anonymize.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cctype>

#include "base/path.h"
#include "base/text.h"

namespace ndp::record {
namespace {

constexpr std::string_view kUuidShape = "00000000-0000-0000-0000-000000000000";
constexpr std::size_t kShortestName = 4;

// If a host is called "gpu0", the driver's files must still say "gpu0".
constexpr std::array<std::string_view, 18> kDriverWords = {
    "",       "card", "channel", "class", "config", "cuda",    "device", "driver", "gpu",
    "kernel", "lib",  "linux",   "local", "module", "monitor", "nvidia", "proc",   "share"};

bool IsWordCharacter(char c) { return std::isalnum(static_cast<unsigned char>(c)) != 0; }

bool StartsWithUuid(std::string_view text) {
  return std::ranges::equal(text.substr(0, kUuidShape.size()), kUuidShape, [](char c, char shape) {
    return shape == '-' ? c == '-' : std::isxdigit(static_cast<unsigned char>(c)) != 0;
  });
}

bool HasUuid(std::string_view text) {
  while (!text.empty() && !StartsWithUuid(text)) text.remove_prefix(1);
  return !text.empty();
}

void ReplaceWord(std::string& text, std::string_view word, std::string_view with) {
  for (std::size_t at = 0; (at = text.find(word, at)) != std::string::npos;) {
    const bool whole =
        (at == 0 || !IsWordCharacter(text[at - 1])) && !IsWordCharacter(text[at + word.size()]);
    if (whole) text.replace(at, word.size(), with);
    at += whole ? with.size() : 1;
  }
}

// The version of a kernel module says who built it where: "(root@node7)".
void ReplaceBuilders(std::string& text) {
  for (std::size_t at = 0; (at = text.find('@', at)) != std::string::npos; ++at) {
    const std::size_t start = text.find_last_of("( \t\n", at) + 1;
    text.replace(start, text.find_first_of(") \t\n", at) - start, "user@host");
    at = text.find('@', start);
  }
}

void ReplaceHomes(std::string& text) {
  constexpr std::string_view kHome = "/home/";
  for (std::size_t at = 0; (at = text.find(kHome, at)) != std::string::npos;) {
    at += kHome.size();
    const std::size_t size = text.find_first_of("/ \t\n", at) - at;
    // GKE has the driver there.
    if (text.compare(at, size, "kubernetes") != 0) text.replace(at, size, "user");
  }
}

// A process can give itself any name, also one with commas. So the rest of the line goes too.
std::string WithoutProcesses(std::string_view log) {
  std::string out;
  for (const std::string_view line : Split(log, '\n')) {
    if (line.empty()) continue;
    const std::size_t name = line.find("name=");
    out.append(line.substr(0, name)).append(name == std::string::npos ? "\n" : "name=process\n");
  }
  return out;
}

class Anonymizer {
 public:
  void AddHost(std::string_view name) {
    const std::string_view stem = name.substr(0, name.find_last_not_of("0123456789") + 1);
    if (name.size() >= kShortestName && std::ranges::count(kDriverWords, stem) == 0) {
      everywhere_.emplace(name, "host");
    }
  }

  // Replaces what is known by its place, and remembers what may also be in other places.
  void Learn(Call& call) {
    const std::string& function = call.function;
    for (std::string& text : call.out) {
      if (text.empty()) continue;
      if (function.contains("ProcessName")) text = Numbered("process", text);
      if (function.contains("Serial")) text = Secret("serial", text);
      if (function == "nvmlDeviceGetUUID" && !HasUuid(text)) text = Secret("GPU", text);
    }
  }

  void Learn(std::string_view path, std::string& text) {
    const std::string_view name = BaseName(path);
    const std::string value(Trim(text));
    if (value.empty()) return;
    if (name == "comm") text = Numbered("process", value) + "\n";
    if (name == "kmsg") text = WithoutProcesses(text);
    if (name == "kmsg" || name == "version") ReplaceBuilders(text);
    if (name.contains("serial") || name.contains("asset")) text = Secret("serial", value) + "\n";
    if (name == "hostname") text = Secret("host", value) + "\n";
    for (const std::string_view line : Split(text, '\n')) {
      const std::size_t colon = line.find(':');
      if (colon != std::string::npos && ToLower(line.substr(0, colon)).contains("serial")) {
        Secret("serial", std::string(Trim(line.substr(colon + 1))));
      }
    }
  }

  void Replace(std::string& text) {
    for (std::size_t at = 0; at + kUuidShape.size() <= text.size(); ++at) {
      if (!StartsWithUuid(std::string_view(text).substr(at))) continue;
      const std::string uuid = ToLower(text.substr(at, kUuidShape.size()));
      if (uuid != kUuidShape) {  // all zeros means "none"
        const std::size_t number = uuids_.emplace(uuid, uuids_.size() + 1).first->second;
        text.replace(at, uuid.size(), fmt::format("{0:08x}-0000-4000-8000-{0:012x}", number));
      }
      at += uuid.size() - 1;
    }
    for (const auto& [word, with] : everywhere_) ReplaceWord(text, word, with);
    ReplaceHomes(text);
  }

 private:
  std::string Numbered(std::string_view kind, const std::string& original) {
    return names_.emplace(original, fmt::format("{}-{}", kind, names_.size() + 1)).first->second;
  }

  std::string Secret(std::string_view kind, const std::string& original) {
    std::string replacement = Numbered(kind, original);
    // Boards without a serial number have zeros, and so has each PCI address.
    if (original.size() >= kShortestName && original.find_first_not_of('0') != std::string::npos) {
      everywhere_.emplace(original, replacement);
    }
    return replacement;
  }

  std::map<std::string, std::size_t> uuids_;
  std::map<std::string, std::string> names_;
  // In this order "node7.example.com" comes before "node7".
  std::map<std::string, std::string, std::greater<>> everywhere_;
};

}  // namespace

Recording Anonymize(Recording recording, std::span<const std::string> host_names) {
  Anonymizer anonymizer;
  for (const std::string& name : host_names) {
    anonymizer.AddHost(name);
    anonymizer.AddHost(std::string_view(name).substr(0, name.find('.')));
  }
  for (Call& call : recording.calls) anonymizer.Learn(call);
  for (auto& [path, file] : recording.files) {
    if (file.kind == NodeFile::Kind::kFile) anonymizer.Learn(path, file.text);
  }

  for (Call& call : recording.calls) {
    for (std::string& text : call.in) anonymizer.Replace(text);
    for (std::string& text : call.out) anonymizer.Replace(text);
  }
  std::map<std::string, NodeFile> files;
  for (auto& [original, file] : recording.files) {
    std::string path = original;
    anonymizer.Replace(path);
    anonymizer.Replace(file.text);
    files.emplace(std::move(path), std::move(file));
  }
  recording.files = std::move(files);
  for (doc::Value& line : recording.observed) {
    doc::Value anonymized = line;
    for (const doc::Value::Entry& entry : line.entries()) {
      std::optional<std::string> text = entry.value.AsString();
      if (!text) continue;
      anonymizer.Replace(*text);
      anonymized.Set(entry.key, *text);
    }
    line = std::move(anonymized);
  }
  return recording;
}

}  // namespace ndp::record
