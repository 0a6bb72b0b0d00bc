#include "driver/injection.h"

#include <gtest/gtest.h>

namespace ndp::driver {
namespace {

constexpr std::string_view kHost =
    "28 1 259:1 / / rw,relatime shared:1 - ext4 /dev/root rw\n"
    "25 28 0:5 / /dev rw,nosuid shared:2 - devtmpfs udev rw\n";
constexpr std::string_view kPod =
    "700 600 0:90 / / rw,relatime - overlay overlay rw,lowerdir=/a\n"
    "701 700 0:93 / /dev rw,nosuid - tmpfs tmpfs rw\n";
constexpr std::string_view kPodWithHostDev =
    "700 600 0:90 / / rw,relatime - overlay overlay rw,lowerdir=/a\n"
    "701 700 0:93 / /dev rw,nosuid - tmpfs tmpfs rw\n"
    "702 700 0:5 / /dev rw,nosuid master:2 - devtmpfs udev rw\n";
constexpr const char* kInRoot = "/driver-root/usr/lib64/libnvidia-ml.so.570";
constexpr const char* kInContainer = "/usr/lib64/libnvidia-ml.so.570";

bool Injected(std::string_view mounts, const char* library, const char* root = "/driver-root",
              const char* devices = "/") {
  return DriverIsInjected({IsContainer({.mountinfo = mounts}), mounts, library, root, devices});
}

TEST(InjectionTest, WhatMakesAContainer) {
  const struct {
    const char* name;
    ContainerSigns signs;
    bool is_container;
  } rows[] = {
      {"a host without systemd", {kHost}, false},
      {"Docker", {kPod}, true},
      {"a pod on ZFS", {.mountinfo = kHost, .has_kubernetes_variable = true}, true},
      {"Fedora CoreOS", {.mountinfo = kPod, .has_systemd = true}, false},
      {"chroot /host",
       {.mountinfo = kPod, .has_systemd = true, .has_kubernetes_variable = true},
       false},
      {"--host-root on an overlay",
       {.mountinfo = kPod, .has_host_root = true, .has_systemd = true},
       true},
      {"--host-root elsewhere",
       {.mountinfo = kHost, .has_host_root = true, .has_kubernetes_variable = true},
       false},
  };
  for (const auto& row : rows) EXPECT_EQ(IsContainer(row.signs), row.is_container) << row.name;
}

TEST(InjectionTest, OutsideAContainerNothingIsInjected) {
  EXPECT_FALSE(Injected(kHost, kInContainer));
  EXPECT_FALSE(Injected("", kInContainer));
}

TEST(InjectionTest, LibrariesOfTheContainerAreInjected) {
  EXPECT_TRUE(Injected(kPod, kInContainer));
  EXPECT_TRUE(Injected(kPodWithHostDev, kInContainer));
}

TEST(InjectionTest, AMountedDriverRootNeedsTheHostsDeviceNodesToo) {
  EXPECT_FALSE(Injected(kPodWithHostDev, kInRoot));
  EXPECT_TRUE(Injected(kPod, kInRoot));
  EXPECT_FALSE(Injected(kPod, kInRoot, "/driver-root", "/driver-root")) << "its own /dev is used";
}

TEST(InjectionTest, ANeighbouringDirectoryIsNotTheDriverRoot) {
  EXPECT_TRUE(Injected(kPodWithHostDev, "/driver-root-old/libnvidia-ml.so.570"));
  EXPECT_FALSE(Injected(kPodWithHostDev, kInRoot, "/driver-root/"));
}

TEST(InjectionTest, ARuntimesMountOfTheDriversLibraryIsFound) {
  const std::filesystem::path directories[] = {"/driver-root", "/"};
  const std::string library =
      "710 700 259:1 /usr/lib64/libnvidia-ml.so.570 /usr/lib64/libnvidia-ml.so.570 ro,nosuid - "
      "ext4 "
      "/dev/root rw\n";
  EXPECT_EQ(InjectedLibrary(std::string(kPod) + library, directories),
            "/usr/lib64/libnvidia-ml.so.570");
  EXPECT_EQ(InjectedLibrary(kPodWithHostDev, directories), "");
  EXPECT_EQ(InjectedLibrary("", directories), "");
  EXPECT_EQ(
      InjectedLibrary("7 7 8:1 / /driver-root/run/c/libnvidia-ml.so.1 ro - ext4 a rw\n"
                      "7 7 8:1 /libnvidia-ml.so.1 /usr/lib/x ro - ext4 a rw\n/libnvidia-ml.so",
                      directories),
      "")
      << "a mount that the host has, one at another name, a broken line";
}

}  // namespace
}  // namespace ndp::driver
