#!/usr/bin/env bash
# Compares src/gpu/nvml and the simulated driver with NVIDIA's nvml.h, which comes from the Go module
# github.com/NVIDIA/go-nvml. Needs a C++ compiler and Go, and takes seconds.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$(realpath ../..)

go mod download github.com/NVIDIA/go-nvml
header=$(go list -m -f '{{.Dir}}' github.com/NVIDIA/go-nvml)/gen/nvml

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# device_count{handle_, "nvmlDeviceGetCount_v2", "nvmlDeviceGetCount"} becomes a line for each name.
tr '\n' ' ' <"$root/src/gpu/nvml/library.h" >"$work/library"
grep -oE '\w+\{ *handle_,[^}]*\}' "$work/library" | sed -E 's/\{ *handle_//; s/[",}]/ /g' |
  while read -r member names; do
    for name in $names; do echo "FUNCTION($member, $name);"; done
  done >"$work/functions.inc"

# If a member is missing here, it is loaded in a new way. Add that way to this script.
for member in $(grep -oE 'Function<[^>]*> +\w+' "$work/library" | grep -oE '\w+$'); do
  grep -q "^FUNCTION($member," "$work/functions.inc" ||
    { echo "nvml_abi: Library::$member: no {handle_, \"name\"} in library.h" >&2; exit 1; }
done

"${CXX:-c++}" -std=c++23 -fsyntax-only -Wno-deprecated-declarations -I "$work" -I "$root/src/lib" -I "$root/src/gpu" \
  -I "$root/sim" -isystem "$header" nvml_abi/check.cc
echo "nvml_abi: $(wc -l <"$work/functions.inc") functions, all structs and numbers are those of nvml.h"
