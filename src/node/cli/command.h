// The sub-commands of `ndp`. See args::Command.
#pragma once

#include <string>
#include <vector>

#include "args/arguments.h"
#include "args/program.h"

namespace ndp::cli {

using args::AddSocketOption;
using args::Arguments;
using args::CheckSocketOption;
using args::Command;
using args::Fail;
using args::kFailed;
using args::kOk;
using args::kUsage;
using args::ParseCommandLine;
using args::Parsed;
using args::RefuseArguments;
using args::SocketDirectory;
using args::VersionText;

int RunCdi(const std::string& name, const std::vector<std::string>& args);
int RunCleanup(const std::string& name, const std::vector<std::string>& args);
int RunConfig(const std::string& name, const std::vector<std::string>& args);
int RunDoctor(const std::string& name, const std::vector<std::string>& args);
int RunForget(const std::string& name, const std::vector<std::string>& args);
int RunHealth(const std::string& name, const std::vector<std::string>& args);
int RunInventory(const std::string& name, const std::vector<std::string>& args);
int RunMps(const std::string& name, const std::vector<std::string>& args);
int RunRelease(const std::string& name, const std::vector<std::string>& args);
int RunReset(const std::string& name, const std::vector<std::string>& args);
int RunResume(const std::string& name, const std::vector<std::string>& args);
int RunSelftest(const std::string& name, const std::vector<std::string>& args);
int RunStatus(const std::string& name, const std::vector<std::string>& args);
int RunTopology(const std::string& name, const std::vector<std::string>& args);

}  // namespace ndp::cli
