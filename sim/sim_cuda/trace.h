// Lets a test see what programs do with CUDA, if it has made the directory .ndp-sim/cuda in the
// machine's root. A process in a container cannot write there.
#pragma once

#include <filesystem>
#include <string_view>

namespace ndp::sim {

class CudaTrace {
 public:
  explicit CudaTrace(const std::filesystem::path& root) : directory_(root / ".ndp-sim/cuda") {}

  // Appends "UUID WHAT FIGURE" to the file `calls`.
  void Note(std::string_view uuid, std::string_view what, double figure) const;
  // Writes a file HASH.ptx.
  void SavePtx(std::string_view ptx) const;

 private:
  std::filesystem::path directory_;
};

}  // namespace ndp::sim
