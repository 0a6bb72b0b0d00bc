#!/usr/bin/env bash
# For `make gpu-test`: runs the selftest with a recording, and says what to do next.
# Usage: tools/gpu-test.sh NDP DIRECTORY
set -uo pipefail
ndp=$1
mkdir -p "$2" || exit
name=$2/gpus-$(date +%Y%m%d-%H%M%S)

# With -i, the selftest can still clean up and give its verdict after Ctrl-C.
"$ndp" selftest --record "$name.jsonl" 2>&1 | tee -i "$name.txt"
status=${PIPESTATUS[0]}

sed -n 's/.* add --even-if-used \([0-9]*\).*/\1/p' "$name.txt" | sort -nu | while read -r gpu; do
  printf '\nIf GPU %s only drives your screen, this tests it anyway:\n  ' "$gpu"
  printf '%s%q selftest --even-if-used %s --record %q\n' "${SUDO_USER:+sudo }" "$ndp" "$gpu" "$name-gpu$gpu.jsonl"
done
[[ ! -s $name.jsonl ]] || cat <<END

The driver's answers are in $name.jsonl, without UUIDs and names. Nothing was sent anywhere.
To hand it in, attach it to an issue where you got ndp, also if the test has failed. See CONTRIBUTING.md.
END
exit "$status"
