#include "cdi/libraries.h"

#include <fmt/format.h>

#include <array>

#include "base/text.h"
#include "driver/diagnosis.h"

namespace ndp::cdi {
namespace {

// The driver installs these without its version in their names, or the distribution has its own.
constexpr std::array<std::string_view, 11> kExplicitLibraries = {"libEGL.so",
                                                                 "libGL.so",
                                                                 "libGLESv1_CM.so",
                                                                 "libGLESv2.so",
                                                                 "libGLX.so",
                                                                 "libGLdispatch.so",
                                                                 "libOpenCL.so",
                                                                 "libOpenGL.so",
                                                                 "libnvidia-api.so",
                                                                 "libnvidia-egl-xcb.so",
                                                                 "libnvidia-egl-xlib.so"};

// What follows "libcuda.so." or "libnvidia-ml.so." in the name of the first file found.
Result<std::string> FindVersion(const DriverRoot& root, DriverSearch& search,
                                std::string_view version) {
  const std::string suffix(version.empty() ? "*.*" : version);
  for (const std::string_view library : {"libcuda.so.", "libnvidia-ml.so."}) {
    const auto files = search.Libraries(fmt::format("{}{}", library, suffix));
    if (files.empty()) continue;
    const std::string_view name = BaseName(files.front());
    if (name.starts_with(library) && name.size() > library.size()) {
      return std::string(name.substr(library.size()));
    }
  }
  if (!version.empty()) {
    if (const auto other = FindVersion(root, search, ""); other.ok() && *other != version) {
      return Error(Code::kUnavailable, driver::VersionMismatchText(*other, version));
    }
  }
  return Error(
      Code::kNotFound,
      fmt::format("neither libcuda.so.{0} nor libnvidia-ml.so.{0} was found below the "
                  "driver root, which the plugin sees at {1}{2}: set "
                  "--driver-root-ctr-path to the directory where it is (/ if the program runs "
                  "on the node itself)",
                  suffix, root.fs().root().string(),
                  root.IsDirectory("/") ? "" : ", which does not exist"));
}

// "libcuda.so" of "libcuda.so.1"; empty if there is no such part.
std::string_view WithoutVersion(std::string_view name) {
  while (!name.ends_with(".so")) {
    const std::size_t dot = name.rfind('.');
    if (dot == std::string_view::npos) return {};
    name = name.substr(0, dot);
  }
  return name;
}

// Links that do not follow from a library's SONAME: programs open libcuda.so, and GLVND looks for
// libGLX_indirect.so.0.
std::optional<std::string> WellKnownLink(std::string_view directory, std::string_view name) {
  const auto link = [&](std::string_view target, std::string_view as) {
    return SymlinkArg(target, JoinPath(directory, as));
  };
  if (WildcardMatch("libcuda.so.*.*", name)) return link("libcuda.so.1", "libcuda.so");
  if (WildcardMatch("libGLX_nvidia.so.*.*", name)) return link(name, "libGLX_indirect.so.0");
  if (WildcardMatch("libnvidia-opticalflow.so.*.*", name)) {
    return link("libnvidia-opticalflow.so.1", "libnvidia-opticalflow.so");
  }
  return std::nullopt;
}

// The SONAME, or the file name if the library has none; nullopt, with a warning, if it is unusable.
std::optional<std::string> SonameOf(const Discovery& discovery, const std::string& file) {
  const auto read = discovery.driver().Soname(file);
  if (!read.ok()) {
    // Tegra's CSV files also list text files, such as ld.so.conf, as libraries.
    if (!WildcardMatch("lib*.so*", BaseName(file))) return std::nullopt;
    discovery.Warn(
        fmt::format("no links for library {}: {}", BaseName(file), read.error().message()));
    return std::nullopt;
  }
  std::string soname = read->value_or(std::string(BaseName(file)));
  // A link must stay in the library's directory.
  if (soname.contains('/') || !IsPrintablePath(soname)) {
    discovery.Warn(fmt::format("no links for library {}: its SONAME is not a file name", file));
    return std::nullopt;
  }
  return soname;
}

// Only links that the host has too.
void AppendSonameLinks(const Discovery& discovery, const std::string& file,
                       std::vector<std::string>& links) {
  const std::string_view name = BaseName(file);
  const std::optional<std::string> soname = SonameOf(discovery, file);
  if (!soname) return;
  const auto add = [&](std::string_view target, std::string_view as) {
    const std::string path = JoinPath(ParentPath(file), as);
    if (as.empty() || as == target || !discovery.driver().ReadLink(path)) return;
    AppendOnce(links, SymlinkArg(target, path));
  };
  add(name, *soname);
  const std::string_view target = soname->empty() ? name : *soname;
  add(target, WithoutVersion(target));
}

}  // namespace

Result<DriverLibraries> DiscoverLibraries(const Discovery& discovery, DriverSearch& search,
                                          std::string_view version) {
  // It becomes part of patterns and paths.
  if (version.find_first_of("*/") != std::string_view::npos) {
    return Error(Code::kInvalidArgument, fmt::format("\"{}\" is not a driver version", version));
  }
  const DriverRoot& root = discovery.driver();
  DriverLibraries libraries;
  NDP_TRY(libraries.version, FindVersion(root, search, version));
  // Debian's tesla drivers have some libraries in a usual directory, and the last two in their own.
  for (const std::string_view name : {"lib*", "libcuda", "libnvidia-ml"}) {
    for (const std::string& file :
         search.Libraries(fmt::format("{}.so.{}", name, libraries.version))) {
      AppendOnce(libraries.directories, std::string(ParentPath(file)));
    }
  }
  const auto add = [&](const std::vector<std::string>& directories, std::string_view pattern) {
    for (std::string& file : search.FindIn(directories, pattern)) {
      AppendOnce(libraries.files, std::move(file));
    }
  };
  std::vector<std::string> directories = libraries.directories;
  for (const std::string& directory : libraries.directories)
    directories.push_back(JoinPath(directory, "vdpau"));
  add(directories, fmt::format("*.so.{}", libraries.version));
  add(libraries.directories, "libnvidia-nvvm70.so.*");  // of older drivers; has its own version
  if (discovery.options().has(config::CdiFeature::kEnableExplicitDriverLibraries)) {
    for (const std::string_view name : kExplicitLibraries) add(libraries.directories, name);
  }
  return libraries;
}

std::string StepForLibraries(const Error& error) {
  return error.code() == Code::kUnavailable ? driver::kVersionMismatchStep : "";
}

std::vector<std::string> LibraryLinks(const Discovery& discovery,
                                      const std::vector<std::string>& files) {
  std::vector<std::string> links;
  for (const std::string& file : files) {
    const std::string_view name = BaseName(file);
    if (auto link = WellKnownLink(ParentPath(file), name)) AppendOnce(links, *std::move(link));
    if (WildcardMatch("*.*.*", name)) AppendSonameLinks(discovery, file, links);
  }
  return links;
}

std::vector<std::string> LibraryNames(const Discovery& discovery, const std::string& file) {
  const std::string soname = SonameOf(discovery, file).value_or("");
  std::vector<std::string> names = {soname.empty() ? std::string(BaseName(file)) : soname};
  for (const std::string& link : LibraryLinks(discovery, {file})) {
    AppendOnce(names, std::string(BaseName(link)));
  }
  // The driver's OpenCL library opens this one by its full name.
  if (BaseName(file).starts_with("libnvidia-nvvm.so."))
    AppendOnce(names, std::string(BaseName(file)));
  return names;
}

}  // namespace ndp::cdi
