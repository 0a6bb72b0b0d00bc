// The part of the XID catalogue that `kubectl ndp` needs too; health/xid.cc has the rest. Pure, any
// thread.
#pragma once

#include <cstdint>

namespace ndp::config {

// These have several causes, so the driver's recovery action decides. All drivers with XIDs from
// 174 on report that action, and some of those XIDs are mere notices. 182 is a fatal PCIe error.
constexpr bool HasClassDriverByDefault(std::uint64_t xid) {
  return (xid >= 144 && xid <= 150) || xid == 154 || xid == 159 ||
         (xid >= 174 && xid <= 255 && xid != 182);
}

}  // namespace ndp::config
