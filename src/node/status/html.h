// Writes the status page, and keeps texts from becoming markup.
#pragma once

#include <fmt/format.h>

#include <iterator>
#include <string>
#include <string_view>
#include <type_traits>

#include "report/node_report.h"

namespace ndp::status {

class Html {
  template <typename T>
  static constexpr bool kIsText = std::is_convertible_v<const T&, std::string_view>;
  template <typename T>
  using Safe = std::conditional_t<kIsText<T>, std::string, T>;

 public:
  // Escapes every text among the arguments.
  template <typename... Args>
  void Add(fmt::format_string<Safe<Args>...> format, const Args&... args) {
    [[maybe_unused]] const auto safe = [](const auto& arg) {
      if constexpr (kIsText<std::remove_cvref_t<decltype(arg)>>) {
        return Escape(arg);
      } else {
        return arg;
      }
    };
    fmt::format_to(std::back_inserter(out_), format, safe(args)...);
  }
  void AddMarkup(std::string_view markup) { out_ += markup; }
  const std::string& text() const { return out_; }

  // The class of page.css.
  static std::string_view ClassOf(report::Tone tone);

 private:
  static std::string Escape(std::string_view text);

  std::string out_;
};

}  // namespace ndp::status
