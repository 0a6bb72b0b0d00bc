#!/bin/sh
# Gives a node simulated GPUs for as long as it runs. It is the command of examples/simulator/daemonset.yaml.
# Usage: ndp-sim-node HOST DIRECTORY [OPTION OF ndp-sim up]...     HOST has the node's /
set -eu
host=$1 directory=$2
shift 2
root=$directory/root

# The simulated device nodes have the numbers of real ones, so pods would reach real GPUs.
for path in "$host"/proc/driver/nvidia "$host"/dev/nvidiactl "$host"/dev/nvmap "$host"/run/nvidia/driver/usr \
  "$host"/usr/lib*/libnvidia-ml.so.1 "$host"/usr/lib/*/libnvidia-ml.so.1 "$host"/usr/lib/wsl/lib/libnvidia-ml.so.1; do
  [ -e "$path" ] || [ -L "$path" ] || continue
  echo "This node has NVIDIA's driver (${path#"$host"}), so it gets no simulated GPUs. Use a node without one." >&2
  exit 1
done

# The root itself stays, because ndp's pod has mounted it.
remove() {
  ndp-sim driver gone --dir "$directory" >/dev/null 2>&1 || true
  for path in .ndp-sim dev; do
    while umount -l "$root/$path" 2>/dev/null; do :; done
  done
  rm -rf "${root:?}"/* "$root/.ndp-sim"
}

# Pods have no ndp-sim, so the list of GPUs is in the script. A reset runs in ndp's pod, which has the whole root.
print_nvidia_smi() {
  cat <<'END'
#!/bin/sh
case ${1:-} in
  -i | -r)
    state=$(dirname "$(readlink -f "$0")")/../../.ndp-sim
    exec "$state/ndp-sim" nvidia-smi "$state" "$@"
    ;;
  -L) ;;
  *) echo "nvidia-smi (simulated by ndp-sim)" ;;
esac
index=0
gpu() { [ ! -e "/dev/nvidia$1" ] || { echo "GPU $index: $2 (UUID: $3)" && index=$((index + 1)); }; }
END
  awk -F ':[ \t]+' '/^Model/ { name = $2 } /^GPU UUID/ { uuid = $2 }
    /^Device Minor/ { printf "gpu %d \047%s\047 %s\n", $2, name, uuid }' "$root"/proc/driver/nvidia/gpus/*/information
}

remove
trap remove EXIT
trap 'exit 0' TERM INT
ndp-sim up --dir "$directory" "$@"
if [ ! -d "$root/lib/firmware/nvidia" ] || [ ! -d "$root/proc/driver/nvidia/gpus" ]; then
  echo "This profile is not an ordinary Linux machine with GPUs. Use one such as dgx-h100 or pcie-t4." >&2
  exit 1
fi
# These could be the numbers of the node's real graphics card.
rm -rf "$root/dev/dri" "$root"/sys/bus/pci/devices/*/drm "$root/dev.list"
# See sim/sim_state/pod_state.h.
for path in "$root"/lib/firmware/nvidia/*; do ln "$root/.ndp-sim/state" "$path/gsp_ndp_sim.bin"; done
rm "$root/.ndp-sim/ndp-sim"
cp "$(command -v ndp-sim)" "$root/.ndp-sim/"
ln -s .. "$root/.ndp-sim/root"
print_nvidia_smi >"$root/usr/bin/nvidia-smi"
# These mounts stay writable in a pod that mounts the root read-only, as ndp's chart can, except under Docker.
for path in .ndp-sim dev; do mount -o bind "$root/$path" "$root/$path"; done

touch /tmp/ready
sleep 2147483647 &
wait
