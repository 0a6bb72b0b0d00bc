// A CUDA context on one device. Only for the child of RunInChild, which learns of each call, so
// that it can name the one that hangs or crashes.
#pragma once

#include <cstdint>
#include <expected>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "selftest/cuda_abi.h"

namespace ndp::selftest::cuda {

struct Failure {
  std::string message;  // "cuInit: CUDA_ERROR_NO_DEVICE (100)"
  std::string next_step;
  // CUDA has declined to allocate or compile something, but still works. That is no fault.
  bool is_refusal = false;
};
template <typename T = void>
using Reply = std::expected<T, Failure>;

template <typename... Parameters>
struct Symbol {
  const char* name;
};
#define NDP_DECLARE(name, ...) inline constexpr Symbol<__VA_ARGS__> name{#name};
NDP_CUDA_CALLS(NDP_DECLARE)  // NOLINT(readability-identifier-naming): the names of CUDA
#undef NDP_DECLARE

// The end of the process closes it.
class Session {
 public:
  // Loads libcuda, and makes a context. An empty `uuid` means the first device. `alone`: CUDA must
  // see no other device.
  Reply<> Open(const std::string& uuid, bool alone);

  template <typename... Parameters, typename... Arguments>
  Reply<> Call(Symbol<Parameters...> symbol, Arguments... arguments) {
    NDP_TRY(void* const function, Prepare(symbol.name));
    return Check(symbol.name, reinterpret_cast<int (*)(Parameters...)>(function)(arguments...));
  }

  // Only queues the kernel. The values must have the sizes of its parameters.
  template <typename... Values>
  Reply<> Launch(Handle function, unsigned blocks, unsigned threads, Values... values) {
    void* parameters[] = {&values...};
    return Call(cuLaunchKernel, function, blocks, 1U, 1U, threads, 1U, 1U, 0U, nullptr, parameters,
                nullptr);
  }

  Reply<int> Attribute(int attribute);

  // Waits for the work that `queue` queues, and returns its seconds. The GPU measures them, so a
  // busy processor hardly counts. `what` names the work if it hangs.
  Reply<double> Time(std::string_view what, const std::function<Reply<>()>& queue);

 private:
  Reply<void*> Prepare(const char* call);
  Reply<> Check(const char* call, int status);
  Reply<> FindDevice(const std::string& uuid, bool alone);

  void* library_ = nullptr;
  Device device_ = 0;
  Handle start_event_ = nullptr, end_event_ = nullptr;
  bool is_timing_ = false;
};

// Memory and kernels that are freed together. Each call can fail with a refusal.
class Resources {
 public:
  explicit Resources(Session& session) : session_(session) {}
  ~Resources();
  Resources(const Resources&) = delete;
  Resources& operator=(const Resources&) = delete;

  Reply<Address> Allocate(std::size_t bytes);
  Reply<void*> AllocatePinned(std::size_t bytes);  // on the host
  // Returns the entry `run`.
  Reply<Handle> Compile(const char* ptx);

 private:
  Reply<> MayBeRefused(Reply<> reply, std::string_view what);

  Session& session_;
  std::vector<Address> allocations_;
  std::vector<void*> pinned_;
  std::vector<Handle> modules_;
};

// Another number each time, so that what an earlier run has left in memory is wrong.
std::uint32_t NewSeed();

}  // namespace ndp::selftest::cuda
