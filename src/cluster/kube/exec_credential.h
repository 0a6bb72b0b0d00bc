// Logging in by a command that a kubeconfig names (`exec`), as the large clouds do.
#pragma once

#include <filesystem>

#include "base/result.h"
#include "doc/value.h"

namespace ndp::kube {

// Runs the command and waits for it. It can ask questions on the terminal. Returns what it prints
// about the user: `token`, or `clientCertificateData` and `clientKeyData`.
//
// `exec` and `cluster` are those of the kubeconfig, and `directory` is its directory.
Result<doc::Value> RunExecCredential(const doc::Value& exec, const doc::Value& cluster,
                                     const std::filesystem::path& directory);

}  // namespace ndp::kube
