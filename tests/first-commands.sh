#!/usr/bin/env bash
# A newcomer's first commands, for `make debian11-test`. A simulated machine stands for the GPUs.
set -euo pipefail
cd "$(dirname "$0")/.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
node=$scratch/node

make demo kubectl-ndp
build/demo/bin/kubectl-ndp version
build/demo/bin/ndp-sim up --profile pcie-t4 --dir "$node"
DRIVER_ROOT_CTR_PATH=$node/root HOST_ROOT=$node/root KUBELET_SOCKET=$node/kubelet/kubelet.sock make gpu-test

# Each object file of the demo, with the time at which it was written.
find build/demo -name '*.o' -printf '%P %T@\n' | sort >"$scratch/demo"
[[ -s $scratch/demo ]] || { echo "error: the demo has left no object files in build/demo" >&2 && exit 1; }
status=0
make test || status=$?

# shellcheck source=tools/environment.sh
source tools/environment.sh
for object in $(find build/demo -name '*.o' -printf '%P %T@\n' | sort | comm -13 - "$scratch/demo" | cut -d' ' -f1); do
  # The tests optimise a few modules on purpose.
  [[ $(ninja -C build/demo -t commands -s "$object") != *" -O2 "* ]] || continue
  echo "error: make test has recompiled $object of the demo" >&2
  status=1
done
exit "$status"
