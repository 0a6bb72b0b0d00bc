// The calls for one GPU that belong together, such as those of a poll. Each passes the GPU's gate,
// and a timeout closes it. For one thread.
//
//   NDP_TRY(GpuQuery gpu, Find(pci_bus_id));
//   NDP_TRY(gpu.Call(lib().device_memory, gpu.device, &memory));
#pragma once

#include <optional>
#include <string>
#include <utility>

#include "nvml/gate.h"
#include "nvml/library.h"

namespace ndp::nvml {

class GpuQuery {
 public:
  GpuQuery(const Library& library, Gates& gates, std::string pci_bus_id)
      : lib(library), gates_(gates), pci_bus_id_(std::move(pci_bus_id)) {}

  // For what every good GPU answers, if it supports it. Fails as `stalled` if the gate is closed.
  template <typename... Params, typename... Args>
  Reply<> Call(const Function<Params...>& function, Args... args) {
    return Pass(function.name, Need::kRequired, [&] { return lib.Call(function, args...); });
  }
  template <typename... Params, typename... Args>
  Reply<std::string> CallForText(const Function<Params...>& function, Args... args) {
    return Pass(function.name, Need::kRequired, [&] { return lib.CallForText(function, args...); });
  }
  // For what a GPU can work without.
  template <typename... Params, typename... Args>
  Reply<> Try(const Function<Params...>& function, Args... args) {
    return Pass(function.name, Need::kOptional, [&] { return lib.Call(function, args...); });
  }
  // The same for a function that takes the GPU first and its result last. Nullopt if it fails.
  template <typename T, typename... Params, typename... Args>
  std::optional<T> Optional(const Function<Params...>& function, Args... args) {
    T value{};
    if (!Try(function, device, args..., &value)) return std::nullopt;
    return value;
  }

  // Fails if a call has said that the GPU is lost or stalled, or that the driver has gone. Then
  // values that are missing are not unsupported.
  Reply<> CheckReached() const;
  // Whether the gate is closed, or a call has failed so late that it may have timed out.
  bool may_have_timed_out() const {
    return doubtful_calls_ > 0 || (unreachable_ && unreachable_->stalled());
  }

  const Library& lib;
  abi::Device device = nullptr;

 private:
  template <typename Ask>
  auto Pass(const char* function, Need need, Ask ask) -> decltype(ask()) {
    NDP_TRY(CheckGate());
    const MonoTime began = SystemClock().Now();
    auto reply = ask();
    const EndedCall call{.function = function,
                         .status = reply ? kSuccess : reply.error().status,
                         .took = SystemClock().Now() - began,
                         .need = need};
    NDP_TRY(OnEnded(call, reply ? nullptr : &reply.error()));
    return reply;
  }
  Reply<> CheckGate();
  // Fails if the call has timed out.
  Reply<> OnEnded(const EndedCall& call, const Failure* failure);

  Gates& gates_;
  std::string pci_bus_id_;
  int doubtful_calls_ = 0;
  std::optional<Failure> unreachable_;
};

}  // namespace ndp::nvml
