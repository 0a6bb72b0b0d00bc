// The only place that knows the JSON keys of a report. Pure, any thread.
#pragma once

#include "base/result.h"
#include "doc/value.h"
#include "report/node_report.h"

namespace ndp::report {

// /status.json.
doc::Value ToJson(const NodeReport& report);
// node.json, for the agent: the labels, the conditions and the first fields of each GPU. Each
// change of that file wakes the agent, so it lacks what changes often.
doc::Value ToNodeFile(const NodeReport& report);
// One GPU with its conditions.
doc::Value ToJson(const NodeReport& report, const GpuReport& gpu);

// Reads /status.json or node.json, also of the previous or next release: unknown keys are ignored,
// and missing ones and unknown names of enums get defaults. kInvalidArgument names a key whose
// value is of the wrong kind.
Result<NodeReport> FromJson(const doc::Value& json);
// For people, a summary or conditions are worth showing even without a list of GPUs.
Result<NodeReport> FromPartialJson(doc::Value json);
// Also of a report that FromJson refuses.
bool HasResources(const doc::Value& json);

// Smaller documents. What cannot be read is left out.
doc::Value ToJson(const UseReport& use);
doc::Value ToJson(const Preview& preview);
Preview PreviewFromJson(const doc::Value& json);
doc::Value ToJson(const std::vector<Change>& changes);
std::vector<Change> ChangesFromJson(const doc::Value& json);

}  // namespace ndp::report
