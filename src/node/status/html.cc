#include "status/html.h"

#include "base/text.h"

namespace ndp::status {

std::string Html::Escape(std::string_view text) {
  std::string out;
  for (const char c : Printable(text)) {
    switch (c) {
      case '&':
        out += "&amp;";
        break;
      case '<':
        out += "&lt;";
        break;
      case '>':
        out += "&gt;";
        break;
      case '"':
        out += "&quot;";
        break;
      default:
        out += c;
    }
  }
  return out;
}

std::string_view Html::ClassOf(report::Tone tone) {
  constexpr std::string_view kClasses[] = {"good", "off", "warn", "bad"};
  return kClasses[static_cast<std::size_t>(tone)];
}

}  // namespace ndp::status
