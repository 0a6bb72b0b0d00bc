// Kubernetes writes many maps as lists: conditions by type, variables and contexts by name. Pure.
#pragma once

#include "doc/value.h"

namespace ndp::kube {

// The first item of the list that has this text at `key`; null if there is none.
inline const doc::Value& ItemWith(const doc::Value& list, std::string_view key,
                                  std::string_view text) {
  static const doc::Value none;
  for (const doc::Value& item : list.items()) {
    if (item.TextAt(key) == text) return item;
  }
  return none;
}

}  // namespace ndp::kube
