// The arguments of NVML calls as text, one for each parameter. A number is decimal, a handle is
// "#" and its name, and a struct is its bytes in hex. Spaces separate the items of a list.
//
// The replay library is built from this file too, so it uses only the standard library.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "nvml/signature.h"

namespace ndp::record {

using Texts = std::vector<std::string>;

std::string ToHex(std::string_view bytes);
// Skips the dashes of UUIDs.
std::optional<std::string> FromHex(std::string_view text);

// Equal for calls that ask the same.
std::string CallKey(std::string_view function, std::span<const std::string> inputs);

// nvmlGpmMetricsGet does not name a GPU, so this adds the one that the thread has sampled last to
// its inputs. Pass each call through it.
Texts WithSampledGpu(std::string_view function, Texts inputs);

class Arguments {
 public:
  // Before the call, which overwrites the lengths of lists.
  Arguments(nvml::Signature signature, const nvml::Words& words);

  // A handle is an address, which differs between processes. So it gets a name. `place` tells the
  // handles of one call apart, and is empty for one that the call does not make.
  using HandleName = std::function<std::uint32_t(std::uintptr_t handle, std::string_view place)>;

  Texts Inputs(const HandleName& name) const;
  // After a failure, only the lengths of lists.
  Texts Outputs(bool success, const HandleName& name) const;
  // Sets the outputs, with names as handles. Whatever the texts are, it writes only where the
  // caller has room.
  void Fill(std::span<const std::string> outputs) const;

 private:
  bool IsCount(std::size_t index) const;
  std::size_t Length(std::size_t index) const;

  nvml::Signature signature_;
  nvml::Words words_;
  nvml::Words room_{};  // in items
};

}  // namespace ndp::record
