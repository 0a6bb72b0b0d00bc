// from-pod has one line of JSON. The configuration follows unchanged, because it may be UTF-16.
#include "app/handover.h"

#include <algorithm>
#include <string_view>

#include "doc/json.h"

namespace ndp::app {

store::File CopyOf(const config::Option& option, const ServicePaths& paths) {
  const std::string name =
      std::string(instances::kServiceDirectory) + "/" + std::string(option.bind.copy);
  const auto row = std::ranges::find(store::Table(), name, &store::Row::name);
  NDP_CHECK(row != store::Table().end());
  return store::File(row->id, {.plugins = paths.plugins});
}

std::string HandoverText(const Handover& handover) {
  doc::Value variables = doc::Value::Map();
  for (const auto& [name, value] : handover.variables) variables.Set(name, value);
  doc::Value head = doc::MapOf({{"variables", variables}});
  if (!handover.error.empty()) head.Set("error", handover.error);
  return doc::ToJson(head) + "\n" + handover.config;
}

Result<Handover> ReadHandover(const ServicePaths& paths) {
  NDP_TRY(const doc::Value content,
          store::File(store::Id::kFromPod, {.plugins = paths.plugins}).Read());
  if (content.is_null()) return Error(Code::kNotFound, paths.handover.string() + " is missing");
  const std::string text = content.Text();
  const std::size_t end = text.find('\n');
  const auto head = doc::ParseJson(std::string_view(text).substr(0, end));
  if (!head.ok() || !head->At("variables").is_map() || end == std::string::npos) {
    return Error(Code::kInvalidArgument,
                 paths.handover.string() + " is damaged: " + kRepairHandover);
  }
  Handover handover{.config = text.substr(end + 1), .error = head->TextAt("error")};
  for (const auto& entry : head->At("variables").entries()) {
    handover.variables[entry.key] = entry.value.Text();
  }
  return handover;
}

}  // namespace ndp::app
