#include "kubectl/access/flags.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>

namespace ndp::kubectl {
namespace {

constexpr std::string_view kWithValue[] = {"--as",
                                           "--as-group",
                                           "--as-uid",
                                           "--as-user-extra",
                                           "--cache-dir",
                                           "--certificate-authority",
                                           "--client-certificate",
                                           "--client-key",
                                           "--cluster",
                                           "--kuberc",
                                           "--password",
                                           "--server",
                                           "--tls-server-name",
                                           "--token",
                                           "--user",
                                           "--username",
                                           "--v",
                                           "--vmodule"};
constexpr std::string_view kBooleans[] = {"--disable-compression", "--insecure-skip-tls-verify",
                                          "--match-server-version", "--warnings-as-errors"};

// kubectl takes -v6, -v=6 and -v 6.
std::string LongForm(const std::string& arg) {
  static const std::map<std::string, std::string> names = {{"-s", "--server"},
                                                           {"-v", "--v"},
                                                           {"-n", "--namespace"},
                                                           {"-o", "--output"},
                                                           {"-l", "--selector"}};
  const auto name = names.find(arg.substr(0, 2));
  if (name == names.end()) return arg;
  return name->second + (arg.size() == 2 || arg[2] == '=' ? "" : "=") + arg.substr(2);
}

}  // namespace

KubectlFlags KubectlFlags::TakeFrom(std::vector<std::string>& args) {
  KubectlFlags flags;
  std::vector<std::string> rest;
  for (std::size_t i = 0; i < args.size(); ++i) {
    const std::string arg = LongForm(args[i]), name = arg.substr(0, arg.find('='));
    if (std::ranges::count(kBooleans, name) > 0) {
      flags.given.push_back(arg == name ? name + "=true" : arg);
    } else if (std::ranges::count(kWithValue, name) > 0 && (arg != name || i + 1 < args.size())) {
      flags.given.push_back(arg == name ? fmt::format("{}={}", name, args[++i]) : arg);
    } else if (arg == name + "=") {  // otherwise the next argument would become its value
      rest.insert(rest.end(), {name, ""});
    } else {
      rest.push_back(arg);
    }
  }
  args = std::move(rest);
  return flags;
}

bool KubectlFlags::ValueFollows(const std::string& arg) {
  constexpr std::string_view kOwn[] = {"--context", "--kubeconfig",      "--namespace",
                                       "--output",  "--request-timeout", "--selector"};
  const std::string name = LongForm(arg);
  return std::ranges::count(kWithValue, name) + std::ranges::count(kOwn, name) > 0;
}

std::string KubectlFlags::ValueOf(std::string_view name) const {
  std::string value;
  for (const std::string& flag : given) {
    if (flag.starts_with(fmt::format("{}=", name))) value = flag.substr(name.size() + 1);
  }
  return value;
}

}  // namespace ndp::kubectl
