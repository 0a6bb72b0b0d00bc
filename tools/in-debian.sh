#!/usr/bin/env bash
# Runs a command in a minimal Debian system, in a clone of the last commit. Needs root and micromamba.
# Usage: tools/in-debian.sh trixie sh -c 'tools/install-toolchain.sh && make demo'
#        tools/in-debian.sh --user bullseye make demo test     as an ordinary user, below /home
#
# The system stays in build/debian-SUITE, so a second run builds only what has changed.
set -euo pipefail
cd "$(dirname "$0")/.."
micromamba=$(command -v micromamba) || { echo "$0 needs micromamba" >&2 && exit 1; }
as=(env PATH=/usr/local/bin:/usr/sbin:/usr/bin) owner=0 clone=/ndp
if [[ $1 == --user ]]; then
  owner=1000 clone=/home/user/ndp certificates=/etc/ssl/certs/ca-certificates.crt
  as=(setpriv "--reuid=$owner" "--regid=$owner" --clear-groups env -i PATH=/usr/local/bin:/usr/bin:/bin HOME=/home/user
    "SSL_CERT_FILE=$certificates" "PIP_CERT=$certificates")
  shift
fi
suite=$1
shift
root=$PWD/build/debian-$suite

if [[ ! -d $root$clone ]]; then
  rm -rf "$root"
  mkdir -p "$root"
  tools/debian-root.sh "$suite" "$root" --variant=apt --include=make,git,mount,ca-certificates
  install "$micromamba" "$root/usr/local/bin/"
  ((owner == 0)) || chroot "$root" useradd --create-home --uid "$owner" user
  git init --quiet "$root$clone"
fi
cp /etc/hosts "$root/etc/"
cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/"
git=(git -C "$root$clone" --git-dir=.git)
"${git[@]}" fetch --quiet --update-shallow "$PWD" HEAD
"${git[@]}" checkout --quiet --force FETCH_HEAD
find "$root$clone" -path "$root$clone/build" -prune -o ! -uid "$owner" -exec chown -h "$owner:$owner" {} +
# Git must see that the new owner is no change, or the next checkout writes the files again.
"${git[@]}" update-index -q --refresh

# Not chroot, after which the kernel refuses user namespaces.
# shellcheck disable=SC2016  # the inner shell expands them
exec unshare --mount --pid --fork --kill-child bash -euc '
  mount --bind "$0" "$0"
  mount --rbind /dev "$0/dev"
  mount --rbind /sys "$0/sys"
  mount -t proc proc "$0/proc"
  pivot_root "$0" "$0/mnt"
  cd "$1"
  PATH=/usr/bin:/bin
  umount --lazy /mnt
  "${@:2}" || exit' "$root" "$clone" "${as[@]}" LC_ALL=C.UTF-8 "$@"
