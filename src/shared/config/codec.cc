#include "config/codec.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <limits>

#include "base/duration.h"
#include "base/quantity.h"
#include "base/text.h"

namespace ndp::config {

Error BadValue(std::string_view value, std::string_view expected) {
  return {Code::kInvalidArgument,
          fmt::format("invalid value \"{}\": expected {}", value, expected)};
}

Error UnknownChoice(std::string_view value, const std::vector<std::string_view>& choices) {
  std::string message =
      fmt::format("unknown value \"{}\": expected one of {}", value, fmt::join(choices, ", "));
  if (const auto nearest = Nearest(value, choices)) {
    message += fmt::format(" (did you mean \"{}\"?)", *nearest);
  }
  return {Code::kInvalidArgument, std::move(message)};
}

Status Parse(const std::string& text, bool& out) {
  const std::string lower = ToLower(text);
  out = lower == "true" || lower == "t" || lower == "1";
  if (out || lower == "false" || lower == "f" || lower == "0") return {};
  return BadValue(text, "true or false");
}

Status Parse(const std::string& text, int& out) {
  const auto value = ParseSigned(text);
  if (!value || *value != static_cast<int>(*value)) return BadValue(text, "a whole number");
  out = static_cast<int>(*value);
  return {};
}

Status Parse(const std::string& text, double& out) {
  const auto value = ParseDouble(text);
  if (!value || !std::isfinite(*value)) return BadValue(text, "a number");
  out = *value;
  return {};
}

Status Parse(const std::string& text, std::string& out) {
  out = text;
  return {};
}

Status Parse(const std::string& text, Duration& out) {
  NDP_TRY(out, ParseDuration(text));
  return {};
}

Status Parse(const std::string& text, std::optional<Duration>& out) {
  out.reset();
  if (text == "infinite") return {};
  // NVIDIA's programs read a number without a unit as nanoseconds.
  const bool has_unit = text.find_first_not_of("0123456789") != std::string::npos;
  NDP_TRY(out, ParseDuration(has_unit ? text : text + "ns"));
  return {};
}

Status Parse(const std::string& text, ListenAddress& out) {
  out = {};
  if (text.empty()) return {};
  if (text.starts_with('/')) {
    out.unix_path = text;
    return {};
  }
  const std::size_t colon = std::min(text.rfind(':'), text.size());
  const auto port = ParseUnsigned(std::string_view(text).substr(std::min(colon + 1, text.size())));
  out.host = text.substr(0, colon);
  const bool brackets = out.host.starts_with('[') && out.host.ends_with(']');
  if (brackets) out.host = out.host.substr(1, out.host.size() - 2);
  if (!port || *port == 0 || *port > 65535 || (!brackets && out.host.contains(':'))) {
    return BadValue(text, "host:port, :port, [IPv6 address]:port or the absolute path of a socket");
  }
  out.port = static_cast<std::uint16_t>(*port);
  return {};
}

Status Parse(const std::string& text, XidSelection& out) {
  const auto xid = ParseUnsigned(text);
  const bool all = EqualsIgnoreCase(text, "all") || EqualsIgnoreCase(text, "xids");
  if (!xid && !all) return BadValue(text, "XID numbers, all or xids");
  out.all = out.all || all;
  if (xid) out.xids.insert(*xid);
  return {};
}

Status Parse(const std::string& text, CdiFeature& out) {
  const bool old = text == "disable-nvsandbox-utils";
  return Parse<CdiFeature>(old ? "disable-nvsandboxutils" : text, out);
}

Status Parse(const std::string& text, std::set<std::string>& out) {
  const auto& known = HookNames();
  if (std::ranges::find(known, text) == known.end()) return UnknownChoice(text, known);
  out.insert(text);
  return {};
}

doc::Value Show(Duration value) { return FormatDuration(value); }

doc::Value Show(const std::optional<Duration>& value) {
  return value ? FormatDuration(*value) : "infinite";
}

doc::Value Show(const ListenAddress& value) {
  if (value.port == 0) return value.unix_path;
  const bool brackets = value.host.contains(':');
  return fmt::format("{}{}{}:{}", brackets ? "[" : "", value.host, brackets ? "]" : "", value.port);
}

doc::Value Show(const XidSelection& value) {
  doc::Value list = Show(value.xids);
  if (value.all) list.Append("all");
  return list;
}

const std::vector<std::string_view>& HookNames() {
  static const std::vector<std::string_view> names = {"all",
                                                      "create-symlinks",
                                                      "enable-cuda-compat",
                                                      "update-ldcache",
                                                      "disable-device-node-modification",
                                                      "update-application-profile",
                                                      "apply-cuda-memory-limits",
                                                      "chmod"};
  return names;
}

}  // namespace ndp::config
