#include "report/plugin_state.h"

#include "doc/fields.h"
#include "doc/json.h"

namespace ndp::report {
namespace {

struct PluginStateFormat {
  static doc::Names NamesOf(DriverState) { return {"unusable", "works", "released", "failed"}; }
  static void Fields(auto& io, doc::Is<PluginState> auto& state) {
    io("started", state.started);
    io("driver", state.driver);
    io("driverError", state.driver_error, !state.driver_error.empty());
    io("resetsGpus", state.resets_gpus);
    io("driverUnloaded", state.driver_unloaded, state.driver_unloaded);
    io("pods", state.pods);
  }
};

}  // namespace

std::string PluginStateText(const PluginState& state) {
  doc::Value json = doc::Write(PluginStateFormat(), state);
  json.Set("version", 1);
  return doc::ToJson(json) + "\n";
}

Result<PluginState> ParsePluginState(std::string_view text) {
  NDP_TRY(const doc::Value json, doc::ParseJson(text));
  if (json.At("version").AsInt() != 1) return Error(Code::kUnsupported, "its version is not 1");
  std::string_view wrong;
  PluginState state = doc::Read<PluginState>(PluginStateFormat(), json, &wrong);
  if (wrong.empty()) return state;
  return Error(Code::kInvalidArgument, std::string(wrong) + " has a value of the wrong kind");
}

}  // namespace ndp::report
