#include "sim_cuda/trace.h"

#include <fstream>
#include <functional>
#include <string>

namespace ndp::sim {

void CudaTrace::Note(std::string_view uuid, std::string_view what, double figure) const {
  std::ofstream(directory_ / "calls", std::ios::app)
      << uuid << ' ' << what << ' ' << std::to_string(figure) << '\n';
}

void CudaTrace::SavePtx(std::string_view ptx) const {
  std::ofstream(directory_ / (std::to_string(std::hash<std::string_view>()(ptx)) + ".ptx")) << ptx;
}

}  // namespace ndp::sim
