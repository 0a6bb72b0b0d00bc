#!/usr/bin/env bash
# ruff and shellcheck over the files that were added after 3f2e651, and mypy over the Python among them
# that is not a test. Older files were written without these checks.
# Usage: tools/lint-scripts.sh [go]     go: go vet instead, which first compiles much of Kubernetes
set -euo pipefail
cd "$(dirname "$0")/.."
source tests/go-flags.sh

readonly base=3f2e651
if ! git cat-file -e "$base^{commit}" 2>/dev/null; then
  echo "lint: commit $base is not in this checkout; run git fetch --unshallow" >&2
  exit 1
fi
added() {
  git diff --name-only --find-renames --diff-filter=A "$base" -- "$@"
  git ls-files --others --exclude-standard -- "$@"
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
