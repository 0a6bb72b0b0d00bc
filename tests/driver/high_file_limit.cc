// Preloaded, this reports a hard limit of a million open files until the program sets another one.
// Tests may lack the privilege to raise the real limit.
#include <sys/resource.h>

namespace {
rlim_t reported_limit = 1 << 20;
}

extern "C" int getrlimit(__rlimit_resource_t resource, rlimit* limit) noexcept {
  const int result = prlimit(0, static_cast<__rlimit_resource>(resource), nullptr, limit);
  if (resource == RLIMIT_NOFILE) limit->rlim_max = reported_limit;
  return result;
}

extern "C" int setrlimit(__rlimit_resource_t resource, const rlimit* limit) noexcept {
  const int result = prlimit(0, static_cast<__rlimit_resource>(resource), limit, nullptr);
  if (resource == RLIMIT_NOFILE && result == 0) reported_limit = limit->rlim_max;
  return result;
}
