// `kubectl ndp` as a program of its own, for the portable configuration.
#include <string>
#include <vector>

#include "kubectl/kubectl.h"

int main(int argc, char** argv) {
  return ndp::kubectl::RunKubectl("kubectl-ndp", std::vector<std::string>(argv + 1, argv + argc));
}
