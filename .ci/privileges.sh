#!/usr/bin/env bash
# The two halves of `make test` in CI. Both need root.
# Usage: .ci/privileges.sh user     all tests as an ordinary user, after root has built them
#        .ci/privileges.sh root     those that were skipped in that run, or have branched on privileges
set -euo pipefail
cd -P "$(dirname "$0")/.."
# shellcheck source=tools/environment.sh
source tools/environment.sh
list=$test_build/tests-for-root.txt

if [[ $1 == user ]]; then
  rm -f "$list"
  # Only root may be able to download these.
  tests/setup-venv.sh
  tools/kubectl.sh >/dev/null
  NDP_TEST_LIST_FOR_ROOT=$list exec .ci/as-user.sh make test
fi

# Some tests always need root, so an empty list is an error.
[[ -s $list ]] || { echo "error: $list lists no tests. Run make user-test first." >&2 && exit 1; }
mapfile -t tests < <(LC_ALL=C sort -u "$list")
status=0
tests/run-python.sh "${tests[@]}" || status=1
tests/run-unit.sh --skipped || status=1
exit "$status"
