#!/usr/bin/env bash
# Real containers on a simulated node: the kubelet, containerd 2 and NVIDIA's hook program, all
# built from source, with the built plugin. Arguments go to pytest: run.sh -k mig, or
# run.sh tests/cluster for the tests with a whole cluster, which need the image and helm (make e2e).
#
# NDP_BIN_DIR names the programs under test; the default is the release build's.
# Without a Go toolchain, or without the rights it takes, it says so and skips; with CI=true that
# is a failure. The host stays as it is: own mounts, process ids, network and control groups.
set -euo pipefail
# shellcheck source=tests/arguments.sh
source "$(dirname "$0")/../arguments.sh"
cd "$(dirname "$0")/../.."

readonly least_go=1.27

skip() {
  if [[ "${CI:-}" == true ]]; then
    echo "e2e: cannot run: $1" >&2
    exit 1
  fi
  echo "e2e: skipped: $1"
  exit 0
}

[[ $(id -u) -eq 0 ]] || skip "running containers needs root"
command -v go >/dev/null || skip "there is no Go toolchain ($least_go or newer) on PATH"
version=$(go env GOVERSION)
printf '%s\n' "$least_go" "${version#go}" | sort -C -V || skip "needs Go $least_go, found $version"
unshare --mount --pid --net --uts --ipc --fork true 2>/dev/null ||
  skip "it needs the right to make namespaces"
tools/install-deps.sh e2e

export NDP_BIN_DIR="${NDP_BIN_DIR:-$PWD/build/release/bin}"
for program in ndp ndp-sim; do
  if [[ ! -x "$NDP_BIN_DIR/$program" ]]; then
    echo "e2e: $NDP_BIN_DIR/$program is missing; run make build" >&2
    exit 1
  fi
done

tests/e2e/programs.sh
tests/setup-venv.sh
tests/e2e/clients.sh
tools/kubectl.sh >/dev/null  # now, because the tests have no network
make --silent build/docker-registry build/promtool
$names_tests || set -- tests/e2e "$@"

# Clean up after runs that were killed. The names contain their process ids.
for folder in /tmp/ndp-e2e.*; do
  owner=$(cut -d. -f2 <<<"$folder")
  if [[ -d "$folder" ]] && ! grep -qs e2e/run.sh "/proc/$owner/cmdline"; then
    tests/e2e/cgroup.sh remove "/${folder##*/}"
    rmdir "$folder" || true
  fi
done

NDP_E2E_DIR=$(mktemp -d "/tmp/ndp-e2e.$$.XXXXXX")
export NDP_E2E_DIR NDP_E2E_CGROUP="/${NDP_E2E_DIR##*/}"
tests=
clean_up() {
  trap - EXIT
  # Its whole process namespace ends with it.
  [[ -z "$tests" ]] || kill -KILL "$tests" 2>/dev/null || true
  tests/e2e/cgroup.sh remove "$NDP_E2E_CGROUP"
  rmdir "$NDP_E2E_DIR"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
tests/e2e/cgroup.sh make "$NDP_E2E_CGROUP"
# In the background, because bash does not run traps while it waits for a foreground child.
setpriv --pdeathsig KILL unshare --mount --pid --net --uts --ipc --fork --kill-child --mount-proc \
  tests/e2e/inside.sh "$@" &
tests=$!
status=0
wait "$tests" || status=$?
tests=
exit "$status"
