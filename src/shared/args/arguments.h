// Command lines. Wraps CLI11, whose large header is compiled in one place only.
#pragma once

#include <filesystem>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "args/command_help.h"
#include "base/result.h"
#include "config/option.h"

namespace CLI {  // NOLINT(readability-identifier-naming): the library's
class App;
}

namespace ndp::args {

// A line of --help in two columns; several lines if it is long.
std::string HelpRow(std::string_view name, std::string_view meaning);

// Prints what is wrong with a command line, and where help is. Returns the exit status for that.
int RefuseArguments(const std::string& name, std::string_view why);

// The command line of a program that has the options of config/option.h.
struct Parsed {
  // By Option::id: the values that were given.
  std::map<std::string, std::vector<std::string>> given;
  // Set if there is nothing more to do: --help and --version (0), a bad command line (2).
  std::optional<int> exit;
};
// Without `help`, --help shows that of the program.
Parsed ParseCommandLine(config::Program program, const std::string& name,
                        std::vector<std::string> args, std::optional<CommandHelp> help = {});

// The command line of a small command:
//
//   Arguments arguments(name, "Ends `ndp release`.");
//   arguments.Option("--for", text, "resume after this time");
//   if (const auto status = arguments.Parse(args)) return *status;
class Arguments {
 public:
  // `name` is what messages begin with: "ndp health".
  Arguments(const std::string& name, const std::string& description);
  ~Arguments();

  // Parse writes the values, so the variables must outlive it. `choices`: the values that are
  // allowed; empty: all.
  void Option(const std::string& flag, std::string& value, const std::string& help,
              const std::vector<std::string>& choices = {});
  // A relative path becomes absolute.
  void Path(const std::string& flag, std::string& value, const std::string& help);
  // The flag, the variable or what `value` has already.
  void OptionOrEnv(const std::string& flag, const std::string& variable, std::string& value,
                   const std::string& help);
  void List(const std::string& flag, std::vector<std::string>& values, const std::string& help);
  void Flag(const std::string& flag, bool& value, const std::string& help);
  void Required(const std::string& name, std::string& value, const std::string& help);
  // Lines at the end of --help, each with a command and what it does.
  void Examples(const HelpExamples& lines);
  // Lists an option of the parent in this sub-command's --help, by default with the parent's text.
  void Inherit(const std::string& flag, const std::string& help = "");
  // Keeps an option out of --help. It is still accepted.
  void Hide(const std::string& flag);

  // Must not outlive this object. The sub-command has the options of this object too.
  Arguments SubCommand(const std::string& name, const std::string& description);
  void RequireSubCommand();
  bool chosen() const;  // this sub-command was given

  // The exit status if the program is to end now, because of --help or a mistake.
  std::optional<int> Parse(const std::vector<std::string>& args);

 private:
  explicit Arguments(CLI::App& app);
  void UpdateFooter();

  std::unique_ptr<CLI::App> own_;  // null in a sub-command
  CLI::App* app_;
  std::string inherited_, examples_;  // parts of --help
};

// --kubelet-socket, as the plugin has it: the plugin keeps its own files and sockets beside it.
void AddSocketOption(Arguments& arguments, std::string& kubelet_socket);
std::filesystem::path SocketDirectory(const std::string& kubelet_socket);
// Refuses a directory, because its parent would be taken for that of the plugin.
Status CheckSocketOption(const std::string& kubelet_socket);

}  // namespace ndp::args
