// The driver in /usr/local/nvidia, as on the machine of tests/recordings/h200-580.178.04.jsonl.
#pragma once

#include <string>

#include "sim_machine/files.h"

namespace ndp::sim {

// Adds the driver to `files`, with the links, the loader's cache and the firmware path that lead to
// it. `package` has the directories of GKE's installer.
void InstallInUsrLocal(Files package, const std::string& version, Files& files);

}  // namespace ndp::sim
