// Whether a container runtime would accept a CDI file, for `ndp cdi validate` and `ndp cdi list`.
// Pure.
#pragma once

#include "base/result.h"
#include "doc/value.h"

namespace ndp::compat {

// Names the first mistake and its line.
Status CheckCdiSpec(const doc::Value& spec);

}  // namespace ndp::compat
