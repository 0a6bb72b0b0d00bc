// Finds NVIDIA's MPS programs and the library that the server needs. Any thread.
#pragma once

#include <filesystem>
#include <string>
#include <vector>

namespace ndp::mps {

inline constexpr const char* kControlProgram = "nvidia-cuda-mps-control";
inline constexpr const char* kServerProgram = "nvidia-cuda-mps-server";

// Paths as this process sees them. Empty if the file was not found.
struct MpsPrograms {
  std::filesystem::path control;
  std::filesystem::path server;
  std::filesystem::path libcuda;  // in the driver root. NVIDIA's runtime brings its own
};

// Programs in PATH come first, because NVIDIA's runtime puts them there.
MpsPrograms FindPrograms(const std::filesystem::path& driver_root);

// Our environment with these variables ("KEY=value"), and with search paths in which the control
// daemon finds the server, and the server finds libcuda.
std::vector<std::string> ProgramEnvironment(const MpsPrograms& programs,
                                            std::vector<std::string> variables);

}  // namespace ndp::mps
