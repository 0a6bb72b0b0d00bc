#include "selftest/memory_limit.h"

#include <gtest/gtest.h>

#include "testing/temp_dir.h"

namespace ndp::selftest {
namespace {

TEST(MemoryLimit, TheTightestCgroupCountsWithoutItsCache) {
  const TempDir root;
  const os::HostFs own(root.path());
  EXPECT_EQ(MemoryBelowLimit(own), std::nullopt);
  root.Write("proc/self/cgroup", "0::/pod/container\n");
  root.Write("sys/fs/cgroup/pod/container/memory.max", "max\n");
  EXPECT_EQ(MemoryBelowLimit(own), std::nullopt);
  root.Write("sys/fs/cgroup/pod/container/memory.max", "1000\n");
  root.Write("sys/fs/cgroup/pod/container/memory.current", "700\n");
  root.Write("sys/fs/cgroup/pod/container/memory.stat", "inactive_file 200\nactive_file 30\n");
  EXPECT_EQ(MemoryBelowLimit(own), 530U);
  root.Write("sys/fs/cgroup/pod/memory.max", "2000\n");
  EXPECT_EQ(MemoryBelowLimit(own), 530U);
  root.Write("sys/fs/cgroup/pod/memory.current", "2100\n");
  EXPECT_EQ(MemoryBelowLimit(own), 0U);
}

TEST(MemoryLimit, AContainerWithCgroupV1HasItsOwnCgroupAtTheTop) {
  const TempDir root;
  root.Write("proc/self/cgroup", "5:devices:/other\n4:memory:/kubepods/pod1/container\n");
  root.Write("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000\n");
  root.Write("sys/fs/cgroup/memory/memory.usage_in_bytes", "700\n");
  root.Write("sys/fs/cgroup/memory/memory.stat", "inactive_file 1\ntotal_inactive_file 200\n");
  EXPECT_EQ(MemoryBelowLimit(os::HostFs(root.path())), 500U);
}

}  // namespace
}  // namespace ndp::selftest
