#!/bin/bash
# The first OCI hook of each container. Its /proc and /sys get what the kernel module would put there, and it
# shares the stand-in's state.
set -euo pipefail
export PATH=/usr/sbin:/usr/bin
if [[ $# == 0 ]]; then
  [[ $(cat) =~ \"pid\":([0-9]+).*\"bundle\":\"([^\"]*)\" ]]
  exec nsenter --mount --target "${BASH_REMATCH[1]}" "$0" "${BASH_REMATCH[2]}/rootfs"
fi
root=$1
access=$(findmnt --noheadings --first-only --output VFS-OPTIONS "$root/sys")
mount --make-rprivate "$root/sys"
umount --lazy "$root/sys"
mkdir -p "$root/dev/standin"
for path in /sys /sys/devices/system /proc/driver /proc/devices /dev/standin; do
  mount --bind --make-private "$path" "$root$path"
done
mount -o "remount,bind,${access:0:2}" "$root/sys"
