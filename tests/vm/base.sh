#!/usr/bin/env bash
# Makes what the guest takes from Debian 12, unless it is there: its root, and the kernel with its headers.
# Then compiles the stand-in for NVIDIA's modules. All of it is in build/vm.
set -euo pipefail
cd "$(dirname "$0")/../.."
out=$PWD/build/vm

if [[ ! $out/base.made -nt $0 ]]; then
  rm -rf "$out"/{root,debs,kernel,module}
  mkdir -p "$out"/{root,debs,kernel}
  # The cloud kernel has NVMe and ext4 built in, so it needs no initrd. Installing it would make one, and
  # its headers would bring a compiler, so both are only unpacked.
  # shellcheck disable=SC2016  # mmdebstrap's shell expands them
  OUT=$out tools/debian-root.sh bookworm "$out/root" --variant=apt --components=main,contrib \
    --include=systemd-sysv,dbus,udev,kmod,iproute2,runc,apparmor,dropbear-bin,nvidia-modprobe \
    --customize-hook='
      export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG
      needs() { apt-cache depends "$@" | sed -n "s/.*Depends: \(linux-\(image\|headers\|kbuild\).*\)/\1/p"; }
      kernel=$(needs linux-image-cloud-amd64 linux-headers-cloud-amd64)
      cd "$OUT/debs" && apt-get -qq -o APT::Sandbox::User=root download $kernel $(needs $kernel)'
  for deb in "$out"/debs/*.deb; do dpkg -x "$deb" "$out/kernel"; done
  rm -r "$out/debs"
  cp -a "$out/kernel/lib/modules" "$out/root/usr/lib/"
  # They name their other half by its installed path.
  sed -i "s|/usr/src|$out/kernel&|" "$out"/kernel/usr/src/*-cloud-amd64/Makefile
  touch "$out/base.made"
fi

mkdir -p "$out/module"
cp -u tests/vm/module/* "$out/module"
make --silent -C "$out"/kernel/usr/src/*-cloud-amd64 M="$out/module" CONFIG_DEBUG_INFO_BTF_MODULES= modules
