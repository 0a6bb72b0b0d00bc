#include "report/advice.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cctype>

#include "base/text.h"

namespace ndp::report {
namespace {

constexpr std::string_view kNdpWord = "ndp ";

// "ndp resets the GPU" and "kubectl exec POD -- ndp status" must stay.
bool BeginsCommand(std::string_view before, std::string_view rest) {
  if (!rest.starts_with(kNdpWord) || before.ends_with("-- ") || before.ends_with("kubectl ") ||
      before.ends_with("sudo "))
    return false;
  if (!before.empty() && !std::string_view(" `\n").contains(before.back())) return false;
  rest.remove_prefix(kNdpWord.size());
  return IsNodeCommand(rest.substr(0, rest.find_first_of(" `;,.\n")));
}

}  // namespace

bool IsNodeCommand(std::string_view word) {
  constexpr std::string_view kCommands[] = {"config",  "doctor", "forget", "health",   "inventory",
                                            "release", "reset",  "resume", "selftest", "status"};
  return std::ranges::count(kCommands, word) > 0;
}

std::string WithKubectlCommands(std::string_view text, std::string_view node) {
  if (!IsDns1123Subdomain(node)) return std::string(text);
  std::string out;
  while (!text.empty()) {
    if (BeginsCommand(out, text)) {
      out += fmt::format("kubectl ndp node {} ", node);
      text.remove_prefix(kNdpWord.size());
    } else {
      out += text.front();
      text.remove_prefix(1);
    }
  }
  return out;
}

std::string ShellWord(std::string_view text) {
  const auto is_plain = [](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 ||
           std::string_view("_-./:=@,").contains(c);
  };
  if (!text.empty() && std::ranges::all_of(text, is_plain)) return std::string(text);
  return fmt::format("'{}'", fmt::join(Split(text, '\''), "'\\''"));
}

}  // namespace ndp::report
