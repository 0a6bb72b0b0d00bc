#include "report/advice_text.h"

#include <algorithm>

#include "base/ids.h"
#include "base/one_line.h"
#include "base/text.h"

namespace ndp::report {
namespace {

// What follows "ndp " or "kubectl ndp node NODE ". Empty if the text begins otherwise.
std::string_view AfterProgram(std::string_view text) {
  constexpr std::string_view kLocal = "ndp ";
  constexpr std::string_view kRemote = "kubectl ndp node ";
  if (text.starts_with(kLocal)) return text.substr(kLocal.size());
  if (!text.starts_with(kRemote)) return {};
  const std::size_t end_of_node = text.find(' ', kRemote.size());
  return end_of_node == std::string_view::npos ? "" : text.substr(end_of_node + 1);
}

bool IsArgument(std::string_view word) {
  return ParseUnsigned(word) || IsOwnIdForm(word) || NormalizePciBusId(word) || word == kAnyGpu ||
         word == "all" || word.starts_with("--");
}

// The length of the command that `text` begins with; 0 if there is none. "ndp tries again" is not
// a command.
std::size_t CommandLength(std::string_view text) {
  std::string_view rest = AfterProgram(text);
  for (const std::string_view command : {"reset", "health clear", "health forget", "health unfence",
                                         "release", "resume", "doctor", "status"}) {
    if (!rest.starts_with(command)) continue;
    rest.remove_prefix(command.size());
    if (!rest.empty() && !std::string_view(" ;,.").contains(rest[0])) return 0;
    while (rest.starts_with(' ')) {
      std::string_view word = rest.substr(1, rest.find_first_of(" ;,", 1) - 1);
      if (word.ends_with('.')) word.remove_suffix(1);
      if (!IsArgument(word)) break;
      rest.remove_prefix(word.size() + 1);
    }
    return text.size() - rest.size();
  }
  return 0;
}

// Code in backticks can also be a part of its sentence, as in "`ndp status` says why".
bool IsAdvised(std::string_view before, std::string_view code) {
  constexpr std::string_view kPrograms[] = {"kubectl label ",      "kubectl delete ", "kubectl -n ",
                                            "nvidia-smi ",         "systemctl ",      "sudo ",
                                            "kubectl get pods -A "};
  return (before.ends_with("run ") && !AfterProgram(code).empty()) ||
         std::ranges::any_of(kPrograms,
                             [&](std::string_view each) { return code.starts_with(each); });
}

// The column at which `text` ends if it is wrapped from `column` on.
std::size_t ColumnAfter(std::size_t column, std::string_view text, std::size_t indent,
                        std::size_t width) {
  if (column + TextWidth(text) <= width) return column + TextWidth(text);
  std::string lines = Wrap(std::string(std::min(column, width), '.').append(text), indent, width);
  lines.pop_back();
  return TextWidth(lines.substr(lines.rfind('\n') + 1));
}

// Takes linear time, because another node may have written the text.
std::string WrapClauses(std::string_view text, std::size_t indent, std::size_t width) {
  if (width == 0) return Wrap(text, indent, width);
  const auto ends_clause = [](char a, char b) { return (a == ':' || a == ';') && b == ' '; };
  std::string out;
  std::string line;
  std::size_t column = 0;
  while (!text.empty()) {
    const auto last = std::ranges::adjacent_find(text, ends_clause) - text.begin();
    const std::string_view clause = text.substr(0, static_cast<std::size_t>(last) + 1);
    text.remove_prefix(clause.size());
    // A clause that needs several lines anyway may as well begin in this one.
    const std::size_t alone = indent + TextWidth(Trim(clause));
    if (alone <= width && column > indent && column + TextWidth(clause) > width) {
      out += Wrap(line, indent, width);
      line.assign(indent, ' ').append(Trim(clause));
      column = alone;
    } else {
      line += clause;
      column = ColumnAfter(column, clause, indent, width);
    }
  }
  return out + Wrap(line, indent, width);
}

std::string WithCommandLines(std::string_view text, std::size_t indent, std::size_t width,
                             decltype(&Wrap) wrap) {
  std::string out;
  std::size_t done = 0;
  const auto add_prose = [&](std::size_t end) {
    std::string_view prose = text.substr(done, end - done);
    // The punctuation after a command would begin the line.
    if (done > 0) prose.remove_prefix(std::min(prose.find_first_not_of(" ,;."), prose.size()));
    while (prose.ends_with(' ')) prose.remove_suffix(1);
    if (!prose.empty())
      out += wrap(std::string(done > 0 ? indent : 0, ' ').append(prose), indent, width);
  };
  for (const TextPart& part : SplitCode(text)) {
    if (!part.code || part.text.contains(kAnyGpu)) continue;
    const auto at = static_cast<std::size_t>(part.text.data() - text.data());
    const std::size_t backtick = text.substr(0, at).ends_with('`') ? 1 : 0;
    if (backtick > 0 && !IsAdvised(text.substr(0, at - 1), part.text)) continue;
    add_prose(at - backtick);
    out.append(indent + 2, ' ').append(OneLine(part.text)).append("\n");
    done = at + part.text.size() + backtick;
  }
  add_prose(text.size());
  return out;
}

}  // namespace

std::vector<TextPart> SplitCode(std::string_view text) {
  std::vector<TextPart> parts;
  std::size_t plain = 0;  // where the text before the next code begins
  for (std::size_t at = 0; at < text.size();) {
    const std::size_t closing = text[at] == '`' ? text.find('`', at + 1) : std::string_view::npos;
    const bool quoted = closing != std::string_view::npos;
    const bool begins_word =
        at == 0 || (text[at - 1] == ' ' && !text.substr(0, at).ends_with("-- "));
    const std::size_t length =
        quoted ? closing + 1 - at : (begins_word ? CommandLength(text.substr(at)) : 0);
    if (length == 0) {
      ++at;
      continue;
    }
    parts.push_back({text.substr(plain, at - plain)});
    parts.push_back({quoted ? text.substr(at + 1, length - 2) : text.substr(at, length), true});
    plain = at += length;
  }
  parts.push_back({text.substr(plain)});
  return parts;
}

std::string WrapAdvice(std::string_view text, std::size_t indent, std::size_t width) {
  return WithCommandLines(text, indent, width, Wrap);
}

std::string WrapStep(std::string_view text, std::size_t indent, std::size_t width) {
  return WithCommandLines(text, indent, width, WrapClauses);
}

}  // namespace ndp::report
