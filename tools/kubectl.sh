#!/usr/bin/env bash
# Prints the path of a real kubectl for tests and the bench: NDP_KUBECTL, that of build/conda, or Debian's, which is
# unpacked into build/kubectl without root. On other systems, the one in PATH.
set -euo pipefail
if [[ -n "${NDP_KUBECTL:-}" ]]; then exec realpath -es "$NDP_KUBECTL"; fi
cd -P "$(dirname "$0")/.."
# shellcheck source=tools/environment.sh
source tools/environment.sh
if [[ -n $conda_env ]] || ! grep -qx ID=debian /etc/os-release; then
  command -v kubectl && exit
  echo "kubectl is not in PATH; install it or set NDP_KUBECTL" >&2
  exit 1
fi

package=kubectl
if grep -q '^12' /etc/debian_version; then package=kubernetes-client; fi
mkdir -p build
exec 9>build/kubectl.lock
flock 9
if [[ ! -s build/kubectl/var/lib/dpkg/status ]]; then
  tools/unpack-debs.sh "$(dpkg --print-architecture)" build/kubectl "$package" >&2
fi
echo "$PWD/build/kubectl/usr/bin/kubectl"
