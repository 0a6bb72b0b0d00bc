#!/usr/bin/env bash
# For `make gpu-test`: runs the selftest with a recording, and says what to do next.
# Usage: tools/gpu-test.sh NDP DIRECTORY
#        tools/gpu-test.sh --check          fails if $HOST_ROOT shows no sign of an NVIDIA GPU
set -uo pipefail
root=${HOST_ROOT:-/}

# These systems have a GPU without a PCI device, and perhaps without NVML.
is_wsl_or_tegra() {
  [[ -e $root/dev/dxg || -e $root/usr/lib/wsl/lib/libdxcore.so || -e $root/etc/nv_tegra_release ]] ||
    grep -qsi '^tegra' "$root/sys/devices/soc0/family"
}

has_device_or_module() {
  [[ -e $root/sys/module/nvidia || -e $root/proc/driver/nvidia || -e $root/dev/nvidiactl ]] ||
    grep -qs '^nvidia ' "$root/proc/modules" || grep -qsx 0x10de "$root"/sys/bus/pci/devices/*/vendor
}

if [[ $1 == --check ]]; then
  if has_device_or_module || is_wsl_or_tegra; then exit 0; fi
  echo "No NVIDIA GPU was found${HOST_ROOT:+ in HOST_ROOT=$HOST_ROOT}: no PCI device, kernel module, /dev/dxg or Tegra." >&2
  echo "Run this on a machine with a GPU. To try ndp without one, run: make demo" >&2
  exit 1
fi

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
has_gpu() { grep -q '"call":"nvmlDeviceGetHandle' "$name.jsonl" || is_wsl_or_tegra; }
[[ -s $name.jsonl ]] && has_gpu && cat <<END

The driver's answers are in $name.jsonl, without UUIDs and names. Nothing was sent anywhere.
To hand it in, attach it to an issue where you got ndp, also if the test has failed. See CONTRIBUTING.md.
END
exit "$status"
