#!/usr/bin/env bash
# A newcomer's first commands, for `make debian11-test`. A simulated machine stands for the GPUs.
set -euo pipefail
cd "$(dirname "$0")/.."
node=$(mktemp -d)
trap 'rm -rf "$node"' EXIT

make demo kubectl-ndp
build/demo/bin/kubectl-ndp version
build/demo/bin/ndp-sim up --profile pcie-t4 --dir "$node"
DRIVER_ROOT_CTR_PATH=$node/root HOST_ROOT=$node/root KUBELET_SOCKET=$node/kubelet/kubelet.sock make gpu-test
