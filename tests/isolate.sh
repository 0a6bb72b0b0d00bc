#!/usr/bin/env bash
# Runs a command where it cannot reach this machine's GPUs, kubelet, processes, network or files. It sees
# the system's programs, the clone, an empty /tmp and a few variables. This guards against mistakes of
# tests. It is not a barrier against attacks.
# Usage: tests/isolate.sh COMMAND...     with NDP_TEST_ISOLATION=off, only the variables are removed
set -euo pipefail
script=$(realpath "$0")
# shellcheck source=tools/environment.sh
source "${script%/tests/*}/tools/environment.sh"

# bind PATH [OPTIONS]: shows the machine's PATH, if it exists, in the new root.
bind() {
  if [[ -d $1 ]]; then mkdir -p "$root$1"; elif [[ -e $1 ]]; then install -D /dev/null "$root$1"; else return 0; fi
  mount --rbind "$1" "$root$1"
  [[ -z ${2:-} ]] || mount -o "remount,bind,$2" "$root$1"
}

# Removes the machine's driver from the new root. If the kernel has no overlay for us, its files are empty instead.
hide_driver() {
  local path files=() layer=$root/run/without-driver
  for path in /usr/{,local/}{lib,lib64,lib/*-linux-gnu{,/nvidia/current}}/lib{nvidia-ml,cuda}.so* \
    /usr/{,local/}{bin,sbin}/nvidia-*; do
    [[ ! -f $path ]] || files+=("$path")
  done
  ((${#files[@]} > 0)) || return 0
  for path in "${files[@]}"; do
    # In an overlay, this device number hides the file below it.
    mkdir -p "$layer${path%/*}" && { mknod "$layer$path" c 0 0 2>/dev/null || true; }
  done
  mount -t overlay -o "ro,lowerdir=$layer/usr:/usr" usr "$root/usr" 2>/dev/null || true
  for path in "${files[@]}"; do
    [[ ! -f $root$path || -L $root$path ]] || mount --bind /dev/null "$root$path"
  done
}

# In new namespaces: makes the root, and runs the command as the user who has called the script.
enter() {
  local user=$1 group=$2 directory=$PWD path toolchain as_user=()
  shift 2
  # The simulator makes nodes with the numbers of real GPUs. With nodev, they cannot be opened.
  root=/sys
  mount -t tmpfs -o nodev,mode=755 tests $root
  mkdir -p $root/{dev/pts,etc,proc,run,sys,var}
  mkdir -m 1777 $root/{tmp,dev/shm,var/tmp}
  ln -s ../run $root/var/run
  ln -s /proc/self/fd $root/dev/fd
  ln -s fd/0 $root/dev/stdin && ln -s fd/1 $root/dev/stdout && ln -s fd/2 $root/dev/stderr
  ln -s pts/ptmx $root/dev/ptmx
  mount -t devpts -o newinstance,ptmxmode=666 pts $root/dev/pts
  mount -t proc proc $root/proc
  for path in /dev/{null,zero,full,random,urandom,tty}; do bind "$path"; done
  for path in /usr /bin /sbin /lib /lib64 /etc/{alternatives,chromium.d,fonts,ssl}; do
    if [[ -L $path ]]; then cp -P "$path" "$root$path"; else bind "$path" ro; fi
  done
  for path in /etc/{debian_version,group,hosts,ld.so.cache,nsswitch.conf,os-release,passwd}; do
    [[ ! -e $path ]] || cp "$path" "$root$path"
  done
  hide_driver
  bind "$clone" nodev
  IFS=: read -ra toolchain <<<"$NDP_TOOLCHAIN"
  for path in "${toolchain[@]}"; do [[ -e $root$path ]] || bind "$path" ro; done
  for path in "$clone"/build "$clone"/build/* "${NDP_BIN_DIR:-}" "${NDP_DUMPS:-}" "${NDP_KUBECTL:-}" \
    "${NVIDIA_DEPLOYMENTS:-}" "${NDP_LAST_RELEASE:-}"; do
    [[ ! -e $path || -e $root$(realpath "$path") ]] || bind "$(realpath "$path")" nodev
    # The path itself may be a link, or lead through one.
    [[ $path != /* || ! -e $path || -e $root$path || -L $root$path || $path == "$clone"/* ]] || bind "$path" nodev
  done
  # Only ioctl or netlink brings the loopback up, and iproute2 may be missing.
  "$python" -ISc 'import fcntl, socket; fcntl.ioctl(socket.socket(), 0x8914, b"lo".ljust(16, b"\0") + b"\1" + bytes(23))'
  cd $root
  mkdir old
  pivot_root . old
  umount --lazy --no-mtab /old
  rmdir /old
  cd "$directory"
  ((user == 0)) || as_user=(unshare --map-user="$user" --map-group="$group")
  # This shell stays as process 1, and collects the orphans.
  "${as_user[@]}" "$@"
}

if [[ ${1:-} == --enter ]]; then
  enter "${@:2}"
  exit
fi

# Python, CMake and the compiler's libstdc++ may be installed outside /usr.
interpreter=$(real_python) cmake=$(realpath "$(command -v cmake)")
runtime=$(realpath -m "/$("${CXX:-c++}" -print-file-name=libstdc++.so)")
variables=("PATH=${conda_env:+$conda_env/bin:}${interpreter%/*}:${cmake%/*}:/usr/sbin:/usr/bin:/sbin:/bin"
  "NDP_TOOLCHAIN=${interpreter%/*/*}:${cmake%/*/*}:${runtime%/*}" HOME=/nonexistent LANG=C.UTF-8)
[[ -z $conda_env ]] || variables+=("CC=$CC" "CXX=$CXX")
for name in $(compgen -e); do
  case $name in
    NDP_BIN_DIR | NDP_DUMPS | NDP_KUBECTL | NDP_MODEL_* | NDP_RECORD_RELEASE | NDP_STOP_WITHIN_S | NDP_TEST_* | \
      NDP_LAST_RELEASE | NDP_UPDATE_GOLDEN | NVIDIA_DEPLOYMENTS | *SAN_OPTIONS | CI | TERM) variables+=("$name=${!name}") ;;
  esac
done

if [[ ${NDP_TEST_ISOLATION:-} != off ]]; then
  isolated=(env -i "${variables[@]}" unshare --mount --net --ipc --pid --kill-child)
  ((EUID == 0)) || isolated+=(--map-root-user)
  isolated+=("$script" --enter "$EUID" "$(id -g)")
  if why=$("${isolated[@]}" true 2>&1); then exec "${isolated[@]}" "$@"; fi
  for path in /dev/nvidiactl /dev/dxg /dev/nvmap /var/lib/kubelet/device-plugins/kubelet.sock; do
    [[ -e $path ]] || continue
    echo "The tests do not run, because this machine has $path and they cannot be kept from it ($why)." >&2
    echo "Run them as root or in a container without GPUs, or allow user namespaces." >&2
    exit 1
  done
  echo "The tests are not isolated ($why), but this machine has no GPU and no kubelet." >&2
fi
exec env -i "${variables[@]}" "$@"
