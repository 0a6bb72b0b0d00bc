#!/usr/bin/env bash
# Runs clang-format over all C++ files that git does not ignore, including those that are not added yet.
# Usage: tools/format.sh OPTION OF CLANG-FORMAT...
set -euo pipefail
cd "$(dirname "$0")/.."
command -v clang-format-22 >/dev/null || tools/install-deps.sh format
git ls-files --cached --others --exclude-standard '*.h' '*.cc' | grep -vxFf <(git ls-files --deleted) |
  xargs -d '\n' clang-format-22 "$@"
