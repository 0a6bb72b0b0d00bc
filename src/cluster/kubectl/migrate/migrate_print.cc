// Prints a migration. The cluster's texts must stay texts: for Helm, which also ends a line at
// U+2028, for a terminal, and for a shell that gets the values in a here-document. doc::ToYaml
// does not promise that.
#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <cctype>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/one_line.h"
#include "base/text.h"
#include "doc/json.h"
#include "kubectl/migrate/migrate.h"

namespace ndp::kubectl {
namespace {

constexpr std::string_view kActiveInShell = "$`\\";

// Writes all but printable ASCII, and the characters in `more`, as YAML's escapes.
std::string AsciiOnly(std::string_view text, std::string_view more) {
  std::string out;
  for (std::size_t i = 0; i < text.size();) {
    const char c = text[i++];
    const auto byte = static_cast<unsigned char>(c);
    if (c >= ' ' && c <= '~' && !more.contains(c)) {
      out += c;
      continue;
    }
    const int length = std::countl_one(byte);  // of a UTF-8 character; 0 for ASCII
    std::uint32_t code = byte & (0x7FU >> length);
    for (int k = 1; k < length && i < text.size(); ++k)
      code = code << 6 | (static_cast<unsigned char>(text[i++]) & 0x3FU);
    out += c == '\n'       ? std::string("\\n")
           : code > 0xFFFF ? fmt::format("\\U{:08x}", code)
                           : fmt::format("\\u{:04x}", code);
  }
  return out;
}

std::string YamlWord(const std::string& text) {
  constexpr std::string_view kKeywords[] = {"true", "false", "yes", "no",  "on",
                                            "off",  "y",     "n",   "null"};
  const auto is_plain = [](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 ||
           std::string_view("_-./,").contains(c);
  };
  const bool plain =
      !text.empty() && (std::isalpha(static_cast<unsigned char>(text[0])) != 0 || text[0] == '/') &&
      std::ranges::all_of(text, is_plain) && std::ranges::count(kKeywords, ToLower(text)) == 0;
  return plain ? text : fmt::format("\"{}\"", AsciiOnly(text, "\"$`\\"));
}

// A configuration file is easier to read and to change as a block.
bool FitsBlock(std::string_view text) {
  const auto is_plain = [](char c) {
    return c == '\n' || (c >= ' ' && c <= '~' && !kActiveInShell.contains(c));
  };
  return text.contains('\n') && text[0] != ' ' && text[0] != '\n' && !text.ends_with("\n\n") &&
         std::ranges::all_of(text, is_plain);
}

// Continues a line that ends with a key's colon or with a dash.
void WriteYaml(const doc::Value& value, std::size_t depth, std::string& out) {
  const std::string indent(depth * 2, ' ');
  if (value.is_map() && !value.entries().empty()) {
    bool same_line = out.ends_with('-');
    if (!same_line) out += '\n';
    for (const doc::Value::Entry& entry : value.entries()) {
      out += fmt::format("{}{}:", same_line ? " " : indent, YamlWord(entry.key));
      same_line = false;
      WriteYaml(entry.value, depth + 1, out);
    }
  } else if (value.is_list() && !value.items().empty()) {
    out += '\n';
    for (const doc::Value& item : value.items()) {
      out += indent + "-";
      WriteYaml(item, depth + 1, out);
    }
  } else if (const std::string text = value.Text(); value.kind() != doc::Kind::kString) {
    out += fmt::format(" {}\n", doc::ToJson(value));
  } else if (FitsBlock(text)) {
    const bool ends_line = text.ends_with('\n');
    out += ends_line ? " |\n" : " |-\n";
    const std::string_view lines(text.data(), text.size() - (ends_line ? 1 : 0));
    for (const std::string_view line : Split(lines, '\n'))
      out += fmt::format("{}{}\n", line.empty() ? "" : indent, line);
  } else {
    out += fmt::format(" {}\n", YamlWord(text));
  }
}

std::string YamlComment(std::string_view bullet, std::string_view text) {
  constexpr std::size_t kWidth = 98;
  std::string line = OneLine(text);
  std::ranges::replace(line, '`', '\'');
  std::string lines =
      Wrap(fmt::format("{}{}", bullet, AsciiOnly(line, "$")), bullet.size(), kWidth);
  lines.pop_back();
  std::string out;
  for (const std::string_view each : Split(lines, '\n')) out += fmt::format("# {}\n", each);
  return out;
}

std::string CommentList(std::string_view title, const std::vector<std::string>& texts) {
  if (texts.empty()) return "";
  std::string out = fmt::format("#\n# {}\n", title);
  for (const std::string& text : texts) out += YamlComment("- ", text);
  return out;
}

// The user's own path to a kubeconfig may have any letter, so only line ends are escaped.
std::string CommandLine(std::string_view command) {
  std::string line = Printable(command);
  for (const std::string_view end : {"\xE2\x80\xA8", "\xE2\x80\xA9"}) {
    for (std::size_t at = line.find(end); at != std::string::npos; at = line.find(end))
      line.replace(at, end.size(), AsciiOnly(end, ""));
  }
  // A shell goes on reading after &&.
  constexpr std::string_view kAnd = " && ";
  for (std::size_t at = line.find(kAnd); at != std::string::npos; at = line.find(kAnd, at + 1)) {
    if (std::ranges::count(line.substr(0, at), '\'') % 2 == 0)
      line.replace(at, kAnd.size(), " &&\n#        ");
  }
  return fmt::format("#      {}\n", line);
}

std::string StepList(const std::vector<MigrationStep>& steps) {
  std::string out;
  int number = 0;
  for (const MigrationStep& step : steps) {
    out += YamlComment(fmt::format("{}. ", ++number), step.text);
    if (!step.command.empty()) out += CommandLine(step.command);
  }
  return out;
}

doc::Value StepsAsJson(const std::vector<MigrationStep>& steps) {
  doc::Value list = doc::Value::List();
  for (const MigrationStep& step : steps)
    list.Append(doc::MapOf({{"text", step.text}, {"command", step.command}}));
  return list;
}

}  // namespace

std::string MigrationYaml(const Migration& plan) {
  std::string out =
      YamlComment("", fmt::format("Values for ndp's chart, in place of {}.", plan.from));
  out += YamlComment(
      "", fmt::format("Nothing has been changed. Save this as {}, and keep it for upgrades. See "
                      "docs/migrate.md. To begin with one node, see docs/observe.md.",
                      kValuesFile));
  out += CommentList("Solve these first, or the allocatable GPUs may change:", plan.problems);
  out +=
      plan.knows_image ? "#\n# Steps:\n" : "#\n# Steps (build/image.yaml comes from make push):\n";
  out += StepList(plan.steps);
  out += "#\n# Rollback (only to undo the steps above):\n" + StepList(plan.way_back);
  out += CommentList("Not carried over, or different:", plan.notes);
  WriteYaml(plan.values, 0, out);
  return out;
}

std::string MigrationJson(const Migration& plan) {
  const auto list = [](const std::vector<std::string>& texts) {
    return doc::Value(std::vector<doc::Value>(texts.begin(), texts.end()));
  };
  const doc::Value all = doc::MapOf({{"from", plan.from},
                                     {"problems", list(plan.problems)},
                                     {"steps", StepsAsJson(plan.steps)},
                                     {"wayBack", StepsAsJson(plan.way_back)},
                                     {"notes", list(plan.notes)},
                                     {"values", plan.values}});
  return EscapeJsonControls(doc::ToJson(all, 2)) + "\n";
}

}  // namespace ndp::kubectl
