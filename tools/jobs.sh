#!/usr/bin/env bash
# Prints the default of JOBS: one compiler for each processor, but at most one for each GiB of available memory.
# Usage: tools/jobs.sh [ROOT]     ROOT has /proc and /sys, for tests
#        tools/jobs.sh --units [ROOT]     prints ON if the memory also suffices for cmake/Units.cmake, or else OFF
set -euo pipefail
question=count
if [[ ${1:-} == --units ]]; then question=units && shift; fi
root=${1:-}
gib=$((1 << 30))

# limit BYTES. A cgroup without a limit has the text "max".
limit() {
  if [[ $1 =~ ^[0-9]+$ ]] && (($1 >> 30 < gib)); then gib=$(($1 >> 30)); fi
}

# limit_by_cgroup MOUNT CGROUP FILE. The limits of all ancestors apply too.
limit_by_cgroup() {
  local path=$2/
  while [[ $path == */* ]]; do
    path=${path%/*}
    if [[ -r $root$1$path/$3 ]]; then limit "$(<"$root$1$path/$3")"; fi
  done
}

while read -r name kib _; do
  if [[ $name == MemAvailable: ]]; then limit $((kib * 1024)); fi
done < <(cat "$root/proc/meminfo" 2>/dev/null)

while IFS=: read -r _ controllers cgroup; do
  case $controllers in
    "") limit_by_cgroup /sys/fs/cgroup "$cgroup" memory.max ;;
    *memory*) limit_by_cgroup /sys/fs/cgroup/memory "$cgroup" memory.limit_in_bytes ;;
  esac
done < <(cat "$root/proc/self/cgroup" 2>/dev/null)

jobs=$(nproc)
if ((gib < jobs)); then jobs=$((gib > 0 ? gib : 1)); fi
if [[ $question == count ]]; then
  echo "$jobs"
# Each of the four units needs a second GiB, and with GCC slightly more.
elif ((jobs + (jobs < 4 ? jobs : 4) < gib)); then
  echo ON
else
  echo OFF
fi
