// Advice for people who are not on the node. Pure, any thread.
#pragma once

#include <string>
#include <string_view>

namespace ndp::report {

// `kubectl ndp node` gives the node's name to its command in this variable.
inline constexpr char kKubectlNodeVariable[] = "KUBECTL_NDP_NODE";

// Whether `ndp WORD` is a command that runs on a node.
bool IsNodeCommand(std::string_view word);

// Turns each command such as "ndp reset 0" into "kubectl ndp node NODE reset 0". Returns the text
// as it is if `node` is not the name of a node.
std::string WithKubectlCommands(std::string_view text, std::string_view node);

// The text as one word of a shell command, in quotes if it needs them.
std::string ShellWord(std::string_view text);

}  // namespace ndp::report
