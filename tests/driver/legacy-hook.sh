#!/bin/bash
# A model of NVIDIA's legacy hook. Like that one, it first asks NVML about every GPU of the node, and gives up if one
# fails. It mounts only NVML and nvidia-smi.
set -e
export PATH=/usr/sbin:/usr/bin
[[ $(cat) =~ \"pid\":([0-9]+).*\"bundle\":\"([^\"]*)\" ]]
pid=${BASH_REMATCH[1]} bundle=${BASH_REMATCH[2]}
# CDI may add the variable a second time, and the last one counts.
visible=$(grep -Eo '"NVIDIA_VISIBLE_DEVICES=[^"]*' "$bundle/config.json" | tail -n 1)
[[ $visible =~ =(all|GPU-) ]] || exit 0
if ! nvidia-smi -L >/dev/null; then
  echo "nvidia-container-cli: detection error: nvml error: gpu is lost" >&2
  exit 1
fi
for file in "/usr/lib/$(uname -m)-linux-gnu/libnvidia-ml.so.1" /usr/bin/nvidia-smi; do
  nsenter -m -t "$pid" touch "$bundle/rootfs$file"
  nsenter -m -t "$pid" mount --bind -o ro "$file" "$bundle/rootfs$file"
done
