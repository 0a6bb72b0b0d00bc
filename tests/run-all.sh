#!/usr/bin/env bash
# The steps of `make test`. It prints something at least twice a minute, and its last line has the counts.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
mkdir -p build
make=("${MAKE:-make}" --no-print-directory)
log=build/test-step.log
passed=0 failed=0 skipped=0
exec {output}>&1

show() { tee --ignore-interrupts --append "$log" >&"$output"; }

# Until its input ends, prints a line whenever the log has not grown for 15 seconds.
report_silence() {
  local size last=0
  while read -rt 15; (($? > 128)); do
    size=$(stat -c %s "$log")
    if ((size == last)); then
      # pytest may be in the middle of a line.
      { [[ -z $(tail -c 1 "$log") ]] || echo; echo "make test: still $1 after $SECONDS s"; } | show
      size=$(stat -c %s "$log")
    fi
    last=$size
  done
}

# step DESCRIPTION COMMAND...
# Adds the counts from the command's summary. A failure that the summary lacks, such as a crash, counts as one test.
step() {
  local status summary before=$failed
  echo "make test: $1"
  : >"$log"
  { "${@:2}" 2>&1 | show; } | report_silence "$1"
  status=$?
  summary=$(grep -aE '^[0-9]+ [a-z]+.* in [0-9.]+s' "$log" | tail -n 1)
  while [[ $summary =~ ([0-9]+)\ (passed|failed|error|skipped)(.*) ]]; do
    case ${BASH_REMATCH[2]} in
      passed) ((passed += BASH_REMATCH[1])) ;;
      skipped) ((skipped += BASH_REMATCH[1])) ;;
      *) ((failed += BASH_REMATCH[1])) ;;
    esac
    summary=${BASH_REMATCH[3]}
  done
  if ((status != 0 && failed == before)); then
    echo "make test: failed while $1"
    ((failed += 1))
  fi
  return "$status"
}

if step "compiling the programs" "${make[@]}" integration-build; then
  # Integration tests mostly wait, so the unit tests are compiled meanwhile. They run afterwards,
  # because with a low priority they would miss their time limits.
  nice "${make[@]}" unit-build &>build/unit-build.log &
  compiler=$!
  step "running the integration tests" tests/run-python.sh
  step "compiling the unit tests" tail --pid="$compiler" --lines=1 --follow build/unit-build.log
  wait "$compiler"
  # If that build has failed, this one shows all its errors.
  step "running the unit tests" "${make[@]}" unit
fi
# Without a duration, or .ci/count.py would count these tests again.
echo "$passed passed, $failed failed, $skipped skipped"
((failed == 0))
