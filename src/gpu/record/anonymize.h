// Takes out of a recording what identifies a machine or its users. Pure, any thread.
#pragma once

#include <span>
#include <string>

#include "record/recording.h"

namespace ndp::record {

// Replaces UUIDs, serial numbers, host names, user names and process names. Equal ones get equal
// replacements, which only count them and so say nothing about the original.
Recording Anonymize(Recording recording, std::span<const std::string> host_names);

}  // namespace ndp::record
