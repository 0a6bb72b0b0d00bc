#!/usr/bin/env bash
# Runs the unit tests of `make test`: one program for each module. Shows the output only of a
# program that fails.
# Usage: tests/run-unit.sh [--changed]     only programs that were built after they last passed
set -uo pipefail
# shellcheck source=tools/environment.sh
source "$(dirname "$0")/../tools/environment.sh"
cd "$test_build" || exit
mkdir -p passed

run() {
  rm -f "passed/$1"
  if timeout 300 ../../tests/isolate.sh "bin/$1" --gtest_brief=1 >"passed/$1.log" 2>&1; then
    touch "passed/$1"
  else
    cat "passed/$1.log"
    echo "FAILED: build/${PWD##*/}/bin/$1"
    return 1
  fi
}
export -f run

# Whether the program, or a file that it reads, has changed since it passed.
changed() {
  local inputs=("bin/$1" bin/libnvidia-ml.so.1)
  case $1 in
    cdi_test) inputs+=(../../tests/golden) ;;
    config_test) inputs+=(../../docs) ;;
    outputs_test) inputs+=(../../tests/golden/conditions.txt ../../deploy/chart/files/alerts.yaml) ;;
  esac
  [ ! -f "passed/$1" ] || [ -n "$(find "${inputs[@]}" -newer "passed/$1" -print -quit)" ]
}

programs=()
for name in $(ninja -t targets all | sed -n 's,^bin/\(\w*_test\): .*,\1,p'); do
  if [ "${1:-}" != --changed ] || changed "$name"; then
    programs+=("$name")
  fi
done
[ ${#programs[@]} -gt 0 ] || { echo "unit tests: nothing has changed since they passed"; exit 0; }

printf '%s\n' "${programs[@]}" | xargs -P "${JOBS:-$(nproc)}" -I{} bash -c 'run {}'
status=$?
for name in "${programs[@]}"; do
  sed -nE "s|^\[  FAILED  \] ([^ ,]+).* ms\)$|failed: build/${PWD##*/}/bin/$name --gtest_filter=\1|p" "passed/$name.log"
  sed -n '/: Skipped$/ { N; s/: Skipped\n/: /; s/^/SKIPPED /p; }' "passed/$name.log"
done
# In pytest's format, which .ci/count.py adds up.
cd passed && awk -v seconds="$SECONDS" '
  /^\[  PASSED  \] [0-9]+ test/ { passed += $4 }
  /^\[  FAILED  \] .* ms\)$/ { failed++ }
  /^\[  SKIPPED \] [0-9]+ test/ { skipped += $4 }
  END { printf "%d passed, %d failed, %d skipped in %ds\n", passed, failed, skipped, seconds }
' "${programs[@]/%/.log}"
exit "$status"
