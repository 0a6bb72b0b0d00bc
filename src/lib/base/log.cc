#include "base/log.h"

#include <fmt/format.h>

#include <algorithm>
#include <atomic>
#include <cstdio>

#include "base/text.h"

namespace ndp::log {
namespace {

std::atomic<Format> g_format{Format::kText};
std::atomic<int> g_verbosity{2};

std::string_view LevelName(Level level) {
  switch (level) {
    case Level::kDebug:
      return "debug";
    case Level::kInfo:
      return "info";
    case Level::kWarning:
      return "warning";
    case Level::kError:
      return "error";
  }
  return "";
}

// FormatLine escapes the other control characters.
void AppendJsonString(std::string& out, std::string_view text) {
  out += '"';
  for (const char c : text) {
    if (c == '"' || c == '\\') {
      out += '\\';
      out += c;
    } else if (c == '\n') {
      out += "\\n";
    } else {
      out += c;
    }
  }
  out += '"';
}

// In quotes only if the value has blanks or special characters.
void AppendTextValue(std::string& out, std::string_view text) {
  if (!text.empty() && text.find_first_of(" \"=\\") == std::string_view::npos &&
      Printable(text) == text) {
    out += text;
  } else {
    AppendJsonString(out, text);
  }
}

bool Enabled(Level level) {
  switch (level) {
    case Level::kDebug:
      return g_verbosity >= 4;
    case Level::kInfo:
      return g_verbosity >= 1;
    case Level::kWarning:
      return g_verbosity >= 0;  // only tests go lower
    default:
      return true;
  }
}

}  // namespace

void Init(const LogOptions& options) {
  g_format = options.format;
  g_verbosity = options.verbosity;
}

void Write(Level level, std::string_view message, std::initializer_list<Field> fields) {
  if (!Enabled(level)) return;
  const std::string line =
      FormatLine(g_format, level, SystemClock().Wall(), message, fields) + '\n';
  // One call, so that the lines of different threads do not mix.
  (void)std::fwrite(line.data(), 1, line.size(), stderr);
}

std::string FormatLine(Format format, Level level, WallTime time, std::string_view message,
                       std::initializer_list<Field> fields) {
  std::string out;
  if (format == Format::kJson) {
    out = fmt::format(R"({{"ts":"{}","level":"{}","msg":)", FormatWallTime(time), LevelName(level));
    AppendJsonString(out, message);
    for (const Field& field : fields) {
      if (field.value.empty()) continue;
      out += ',';
      AppendJsonString(out, field.key);
      out += ':';
      if (field.is_json) {
        out += field.value;
      } else {
        AppendJsonString(out, field.value);
      }
    }
    return EscapeJsonControls(out + '}');
  }
  const char letter = static_cast<char>(LevelName(level)[0] - 'a' + 'A');
  out = fmt::format("{} {} ", FormatWallTime(time), letter);
  // The text of a foreign error may have line ends and control characters.
  for (const char c : message) out += static_cast<unsigned char>(c) < ' ' ? ' ' : c;
  for (const Field& field : fields) {
    if (field.value.empty()) continue;
    out += fmt::format(" {}=", field.key);
    AppendTextValue(out, field.value);
  }
  return EscapeJsonControls(out);
}

bool RateLimit::Allow(const std::string& cause, std::uint64_t* dropped) {
  constexpr Duration kWindow = std::chrono::minutes(1);
  constexpr int kLinesPerWindow = 10;
  const MonoTime now = clock_.Now();
  auto [at, fresh] = causes_.try_emplace(cause, State{.start = now});
  State& state = at->second;
  // Many causes contain numbers and never come again, so forget old ones.
  if (fresh) {
    std::erase_if(causes_, [&](const auto& cause_state) {
      return now - cause_state.second.start >= 2 * kWindow;
    });
  }
  if (!fresh && now - state.start >= kWindow) {
    state.start = now;
    state.used = 0;
  }
  if (state.used >= kLinesPerWindow) {
    ++state.dropped;
    return false;
  }
  ++state.used;
  if (dropped != nullptr) *dropped = state.dropped;
  state.dropped = 0;
  return true;
}

}  // namespace ndp::log
