#!/usr/bin/env bash
# ruff and shellcheck over the files that are not in tools/lint-exempt.txt, and mypy over the Python among them
# that is not a test.
# Usage: tools/lint-scripts.sh [go]     go: go vet instead, which first compiles much of Kubernetes
set -euo pipefail
cd "$(dirname "$0")/.."
source tests/go-flags.sh

added() {
  git ls-files --cached --others --exclude-standard -- "$@" |
    { grep -vxF -f tools/lint-exempt.txt -f <(git ls-files --deleted) || true; }
}

if [[ ${1:-} == go ]]; then
  added '*.go' | xargs -r dirname | sort -u | xargs -r -I{} go vet -C {} .
  exit
fi

tests/setup-venv.sh
build/venv/bin/pip install --quiet --disable-pip-version-check -r tools/lint-requirements.txt

status=0
added '*.py' | xargs -r build/venv/bin/ruff check || status=1
added '*.py' ':!tests' | xargs -r build/venv/bin/mypy --strict --follow-imports=silent --cache-dir=build/mypy || status=1
added '*.sh' | xargs shellcheck --external-sources .ci/run .ci/release || status=1
exit "$status"
