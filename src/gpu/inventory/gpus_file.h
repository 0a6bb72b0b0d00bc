// The content of .ndp-gpus: the GPUs of the node as they were last seen. It has what is needed to
// list and label a GPU that the driver cannot be asked about.
#pragma once

#include <set>
#include <string>

#include "base/result.h"
#include "doc/value.h"
#include "inventory/machine_state.h"

namespace ndp::inventory {

struct SavedGpus {
  std::string boot_id;
  MachineState machine;
  std::set<std::string> accepted;  // PCI addresses at which an operator expects no working GPU
  bool operator==(const SavedGpus&) const = default;
};

Result<SavedGpus> GpusFromDoc(const doc::Value& document);
doc::Value GpusToDoc(const SavedGpus& gpus);

}  // namespace ndp::inventory
