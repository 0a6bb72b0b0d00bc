// Settings from the command line, the environment and a file, in this order of precedence.
//
//   NDP_TRY(config::Loaded loaded, config::Load({.program = config::Program::kDevicePlugin,
//                                               .flags = given}));
//
// Reads only the file that the options name, and keeps nothing: a reload is another Load with the
// same inputs. Any thread.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/result.h"
#include "config/option.h"
#include "config/settings.h"

namespace ndp::config {

// The code of the error for a link that the agent has not made. No other error of Load has it.
inline constexpr Code kAgentIsLate = Code::kDeadlineExceeded;
// The end of that error. ndp.service gets only this text, also from other releases, so it never
// changes.
inline constexpr char kAgentHasNotChosen[] =
    "`ndp-kube agent` has not chosen the configuration yet; see its log";

// From the environment of the process. nullopt: not set. A variable may be set and empty.
std::optional<std::string> ProcessEnv(const std::string& name);

// The text of a configuration file. kInvalidArgument if it is not a file or has more than 4 MiB.
Result<std::string> ReadConfigFile(const std::string& path);

// Whether `ndp-kube agent` makes the configuration file, in the directory that both programs share.
bool IsFromAgent(const Settings& settings);

struct Loaded;

struct Inputs {
  Program program = Program::kDevicePlugin;
  // By the flag of the option: what was given, in order. `--flag` alone is "true". Elements of
  // lists may still be joined by commas.
  std::map<std::string, std::vector<std::string>> flags = {};
  std::function<std::optional<std::string>(const std::string& name)> env = ProcessEnv;
  // Null: the file is not read.
  std::function<Result<std::string>(const std::string& path)> read_file = ReadConfigFile;
  // The options of the program that will read the file are not known, so none is required.
  bool file_only = false;
  // Has the last word on valid settings. May be null.
  std::function<void(Loaded&)> adjust = nullptr;
};

// The text of the file that the options name. If `ndp-kube agent` chooses it, no other file is
// opened than those that it may choose.
Result<std::string> ReadText(const Settings& settings, const Inputs& inputs);

enum class Source { kDefault, kFile, kEnvironment, kFlag };

// Where a value came from.
struct Origin {
  Source source = Source::kDefault;
  std::string name = {};  // --flag, VARIABLE or key path
  int line = 0;           // in the file

  // `flag --mig-strategy`, `environment MIG_STRATEGY`, `file: flags.migStrategy (line 3)`,
  // `default`.
  std::string Text() const;
};

struct Loaded {
  Program program = Program::kDevicePlugin;
  Settings settings = {};
  std::map<std::string, Origin, std::less<>> origins = {};  // by Option::id, and by section
  std::vector<std::string> warnings = {};                   // for the log, once per load
  std::string text = {};                                    // of the configuration file
  // Why the file is invalid (LoadSaved, LoadDespiteMistakes). Empty if it is valid.
  std::string file_error = {};
  bool awaits_agent = false;  // that error is kAgentIsLate
};

// Whether Load has failed because there is no file, or none yet.
inline bool IsMissing(const Error& error) {
  return error.code() == Code::kNotFound || error.code() == kAgentIsLate;
}

// kInvalidArgument says which option, key path and line is wrong and what would be right. Other
// codes mean that the file cannot be read.
Result<Loaded> Load(const Inputs& inputs);
// For a program that starts and has no earlier configuration. Also takes a file in which a setting
// has no effect, as NVIDIA's programs do, and says so in `file_error`.
Result<Loaded> LoadDespiteMistakes(const Inputs& inputs);
// Load with flags and variables only.
Result<Loaded> LoadWithoutFile(Inputs inputs);

// Where the text of the last accepted configuration file is saved: beside the kubelet's socket, a
// directory that the pod can write to. Without the leading dot the kubelet takes it for a
// checkpoint.
std::string SavedFile(const Settings& settings);

// The link to the default configuration, which `ndp-kube agent` makes if it may not read the node.
// It is used if SavedFile is missing.
std::string AgentDefaultFile(const Settings& settings);

// Loads the saved text with the current flags and variables, because the file cannot be used
// (`why`). If that fails too, the error has the code of `why` and names both reasons.
Result<Loaded> LoadSaved(Inputs inputs, const Error& why);

// All settings of the program, each with its value and origin: for /status.json.
doc::Value ToJson(const Loaded& loaded);

// The settings that are not at their default, as short texts.
std::vector<std::pair<std::string, std::string>> NotDefault(const Loaded& loaded);

// The settings that have another value now, each with the new value, its origin, and what it `was`.
// A line of the file that has only moved is not a change.
doc::Value Changes(const Loaded& before, const Loaded& now);

// A value of these documents in short: "envvar,cdi-cri".
std::string ShortText(const doc::Value& value);

}  // namespace ndp::config
