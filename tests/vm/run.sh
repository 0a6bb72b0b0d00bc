#!/usr/bin/env bash
# ndp on a whole Linux node: a Debian guest under qemu's software emulation, with systemd, cgroup v2 and a
# stand-in for NVIDIA's kernel module. Arguments go to pytest: run.sh -k reload.
#
# It tests the image and the .deb of `make native-dist`. NDP_BIN_DIR has the simulator; the default is the
# release build's. The host stays as it is: own mounts, process ids and network.
set -euo pipefail
# shellcheck source=tests/arguments.sh
source "$(dirname "$0")/../arguments.sh"
cd "$(dirname "$0")/../.."

fail() {
  echo "vm: $1" >&2
  exit 1
}

[[ $(id -u) -eq 0 ]] || fail "making the guest's disk and network needs root"
[[ $(uname -m) == x86_64 ]] || fail "the guest runs this machine's programs, so it must be amd64"
[[ -c /dev/net/tun ]] || fail "the guest's network needs /dev/net/tun"
command -v go >/dev/null || fail "there is no Go toolchain on PATH"
export NDP_BIN_DIR="${NDP_BIN_DIR:-$PWD/build/release/bin}"
for file in "$NDP_BIN_DIR/ndp-sim" build/image/ndp-*-amd64.tar build/dist/ndp-*-amd64.deb; do
  [[ -f $file ]] || fail "$file is missing; run make vm-test"
done

tools/install-deps.sh e2e vm
tests/e2e/programs.sh
tests/setup-venv.sh
make --silent build/chart/helm build/docker-registry
tests/vm/base.sh
NDP_KUBECTL=$(tools/kubectl.sh)
# On disk and not in /tmp, which may be in memory.
rm -rf build/vm/run
mkdir build/vm/run
export NDP_KUBECTL NDP_TEST_SLOWDOWN=4
$names_tests || set -- tests/vm "$@"

# All remaining processes end with the inner shell.
# shellcheck disable=SC2016  # it expands them
exec setpriv --pdeathsig KILL unshare --mount --pid --net --fork --kill-child --mount-proc bash -ec '
  mount -t tmpfs ndp-vm /run
  ip link set lo up
  build/venv/bin/python -m pytest -q --durations=8 "$@" || exit' tests/vm/run.sh "$@"
