# shellcheck shell=bash
# What .ci/run and .ci/release share. A stage is a call of make. Each runs once, even if an earlier one
# failed. The caller sets `logs`, the directory for their logs, times.txt and failed.txt.
set -uo pipefail
export CI="${CI:-true}"
# An ordinary user runs some of what root builds.
umask 022
rm -rf "${logs:?}"
mkdir -p "$logs"
: >"$logs/failed.txt"
trap 'jobs -pr | xargs -r kill' EXIT

# Downloads fail now and then, so it tries twice.
retry() { "$@" || "$@"; }

# [priority=NICENESS] [hide=DIRECTORY] stage NAME [ARGUMENT OF MAKE]...
# Without arguments, NAME is the target. The hidden directory is empty for this stage.
stage() {
  local name=$1 start=$SECONDS
  local TIMEFORMAT="== $name: from $start s for %0R s, %0U + %0S s of processor time"
  local make=(make)
  # shellcheck disable=SC2016
  [[ ! -d ${hide:-} ]] || make=(unshare --mount sh -c 'mount -t tmpfs -o ro hidden "$0" && exec make "$@"' "$hide")
  (($# == 1)) || shift
  echo "== $name: make $*"
  # In the background, bash would start it with these signals ignored.
  { time nice -n "${priority:-0}" env --default-signal=INT,QUIT "${make[@]}" "$@" </dev/null \
    >"$logs/$name.log" 2>&1; } 2>>"$logs/times.txt" || echo "$name" >>"$logs/failed.txt"
  touch "$logs/$name.ended"
  { flock 9 && echo "== $name has ended" && cat "$logs/$name.log"; } 9<"$logs"
}

# Waits until these stages have ended.
after() {
  local name
  for name; do
    until [[ -e $logs/$name.ended ]]; do sleep 1; done
  done
}

# Readers of a long log often see only its end. Its last line is "N passed, N failed, N skipped".
report() {
  local name failed
  wait
  mapfile -t failed <"$logs/failed.txt"
  for name in "${failed[@]}"; do
    echo "== $name has failed"
    grep -E -m 20 'error: |^(FAILED|ERROR|E  )|^ +\w+\.go:[0-9]+: ' "$logs/$name.log" || tail -n 20 "$logs/$name.log"
  done
  cat "$logs/times.txt"
  echo "== all: $SECONDS s"
  .ci/count.py "$logs" "${failed[@]}"
}
