#include "sim_machine/usr_local.h"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <string_view>

#include "base/path.h"

namespace ndp::sim {
namespace {

// What GKE's installer has, and this one does not.
constexpr std::string_view kOmitted[] = {"bin/nvidia-imex",
                                         "egl/",
                                         "etc/",
                                         "lib64/gbm/",
                                         "lib64/libnvidia-egl-",
                                         "lib64/libnvidia-ngx",
                                         "nvidia/",
                                         "run/",
                                         "vulkan/implicit_layer.d/"};

std::string InDriver(std::string_view path) { return fmt::format("usr/local/nvidia/{}", path); }

// The link is relative, so that it also works outside the machine.
void AddLink(Files& files, const std::filesystem::path& path, const std::filesystem::path& target) {
  files[path] = {.kind = File::Kind::kLink, .text = target.lexically_relative(path.parent_path())};
}

// Each library has a link without a version, and each link has another one in /lib.
void AddLibraries(Files libraries, Files& files) {
  for (const auto& [name, file] : Files(libraries)) {
    // It leads to the link with the SONAME, or to the file if there is no such link.
    const std::string plain = name.substr(0, name.find(".so")) + ".so";
    if (name != plain && (file.kind == File::Kind::kLink || !libraries.contains(plain))) {
      libraries[plain] = {.kind = File::Kind::kLink, .text = name};
    }
  }
  std::string cached;
  for (const auto& [name, file] : libraries) {
    const std::string path = InDriver("lib64/" + name);
    files[path] = file;
    if (file.kind != File::Kind::kLink) continue;
    AddLink(files, "usr/lib/" + name, path);
    cached += fmt::format("/{}\n/lib/{}\n", path, name);
    const bool has_no_soname_link = libraries.at(file.text).kind != File::Kind::kLink;
    if (name.ends_with(".so") && has_no_soname_link) {
      cached += fmt::format("/{}\n", InDriver("lib64/" + file.text));
    }
  }
  files["etc/ld.so.cache"] = {.text = LoaderCache(cached)};
}

}  // namespace

void InstallInUsrLocal(Files package, const std::string& version, Files& files) {
  const std::string pkcs11 = "libnvidia-pkcs11.so." + version;
  package["lib64/" + pkcs11] = {.text = SharedObject(pkcs11), .mode = 0755};
  Files libraries;
  for (const auto& [path, file] : package) {
    const auto is_below = [&name = path](std::string_view start) {
      return name.starts_with(start);
    };
    if (std::ranges::any_of(kOmitted, is_below)) continue;
    if (is_below("lib64/")) {
      libraries[std::string(BaseName(path))] = file;
    } else if (is_below("glvnd/") || is_below("vulkan/")) {
      files[InDriver("share/" + path)] = file;
      AddLink(files, "usr/share/" + path, InDriver("share/" + path));
    } else {
      files[is_below(".ndp-sim/") ? path : InDriver(path)] = file;
    }
  }
  AddLibraries(std::move(libraries), files);
  files["usr/bin/nvidia-smi"] = package.at("bin/nvidia-smi");
  for (const std::string name : {"bin", "lib"}) AddLink(files, name, "usr/" + name);
  files[InDriver("dev")] = {.kind = File::Kind::kDirectory};
  files["sys/module/firmware_class/parameters/path"].text =
      fmt::format("/{}\n", InDriver("firmware"));
}

}  // namespace ndp::sim
