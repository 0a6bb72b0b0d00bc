#!/usr/bin/env bash
# Makes the programs that the tests run, those that are missing: in build/e2e/bin from the Go modules
# beside this file, etcd and the network plugins in build/e2e/debian, and NVIDIA's driver files in build/driver.
set -euo pipefail
cd "$(dirname "$0")/../.."

out=$PWD/build/e2e
mkdir -p "$out/bin"
source tests/go-flags.sh
for module in tests/e2e/modules/*; do
  name=${module##*/}
  [[ "$out/$name.built" -nt "$module/go.mod" ]] && continue
  started=$SECONDS
  target=$out/bin/
  # The older kubelet has the module's name, beside the one that is just "kubelet".
  [[ "$name" != kubelet-* ]] || target+=$name
  # Kubernetes does not know its version otherwise, and helm asks for it.
  version=$(sed -n 's/.*k8s.io.kubernetes \(v[0-9.]*\).*/\1/p' "$module/go.mod")
  # conda-forge has only the older Kubernetes.
  if [[ "$name" != kubelet-1.34 ]] || ! tools/conda-program.sh kubernetes-node=1.34.3 kubelet "$target"; then
    nice go build -C "$module" -ldflags="-s -w -X k8s.io/component-base/version.gitVersion=$version" -o "$target" tool
  fi
  touch "$out/$name.built"
  echo "e2e: built $name in $((SECONDS - started)) s"
done

# NVIDIA's CDI generator: nvcdi calls it as NVIDIA's plugin does, and nvidia-ctk is what pods run.
if [[ ! "$out/nvcdi.built" -nt tests/conformance/nvcdi/go.mod ]]; then
  nice go build -C tests/conformance/nvcdi -ldflags='-s -w' -o "$out/generator/" . tool
  touch "$out/nvcdi.built"
fi

# Debian 12's kubectl is too old for some recipes of the manual. Without this one, their tests warn of that.
if [[ ! -x "$out/new/kubectl" ]] && command -v micromamba >/dev/null; then
  tools/conda-program.sh kubernetes-client=1.34.3 kubectl "$out/new/kubectl"
fi

if [[ ! -f "$out/debian.unpacked" ]]; then
  tools/unpack-debs.sh "$(dpkg --print-architecture)" "$out/debian" etcd-server containernetworking-plugins
  touch "$out/debian.unpacked"
fi

# Older runtimes. Debian 12 has containerd 1.6 and crun 1.8, and Debian 13 has containerd 1.7.
if [[ ! -f "$out/runtimes.unpacked" ]]; then
  tools/unpack-debs.sh --non-free bookworm "$(dpkg --print-architecture)" "$out/bookworm" containerd crun
  tools/unpack-debs.sh --non-free trixie "$(dpkg --print-architecture)" "$out/trixie" containerd
  touch "$out/runtimes.unpacked"
fi
# Debian 12's runc cannot start a pod with its own users.
if [[ ! -x "$out/runc/bin/runc" ]] && command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$out/runc" runc=1.4.1
fi

# Now, because the tests have no network.
tests/driver/unpack.sh 535 550
