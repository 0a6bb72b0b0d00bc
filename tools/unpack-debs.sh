#!/usr/bin/env bash
# Downloads Debian packages of any architecture and unpacks them into a new FOLDER.
# Usage: tools/unpack-debs.sh [--non-free SUITE] ARCH FOLDER PACKAGE...
#        tools/unpack-debs.sh --versions ARCH PACKAGE...     only prints the name and newest version of each
#
# --non-free takes the packages from main, contrib and non-free of a Debian release, such as trixie, on the machine's mirror.
# apt keeps its lists for ARCH in build/apt, so this needs no root and leaves the machine as it is.
# FOLDER gets a dpkg database: dpkg-query --admindir=FOLDER/var/lib/dpkg --list
set -euo pipefail
suite=
if [[ $1 == --non-free ]]; then
  suite=$2
  shift 2
fi
if [[ $1 == --versions ]]; then
  arch=$2 folder=
else
  arch=$1 folder=$(realpath -m "$2")
fi
shift 2
apt=$(realpath -m "$(dirname "$0")/../build/apt/$arch${suite:+-$suite}")
mkdir -p "$apt"/{lists,cache/archives}/partial "$apt/debs"
touch "$apt/status"
# apt fails if another run has its lists.
exec 9<"$apt/status"
flock 9
get=(apt-get -qq -o "APT::Architecture=$arch" -o "APT::Architectures=$arch" -o APT::Sandbox::User=root
  -o "Dir::State=$apt" -o "Dir::State::status=$apt/status" -o "Dir::Cache=$apt/cache"
  -o Acquire::Languages=none)
if [[ -n $suite ]]; then
  mirror=$("$(dirname "$0")/debian-mirror.sh")
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main contrib non-free" >"$apt/sources.list"
  get+=(-o "Dir::Etc::SourceList=$apt/sources.list" -o Dir::Etc::SourceParts=/dev/null)
fi
if [[ -z $folder ]]; then
  "${get[@]}" update --error-on=any
  apt-cache "${get[@]:1}" show --no-all-versions "$@" | awk '/^Package:/ { name = $2 } /^Version:/ { print name, $2 }'
  exit
fi
"${get[@]}" update
rm -rf "$folder"
mkdir -p "$folder/var/lib/dpkg"
cd "$folder"
# 'URL' FILE SIZE HASH, of files that this folder lacks.
debs=$("${get[@]}" download --print-uris "$@" | cut -d' ' -f2)
cd "$apt/debs"
"${get[@]}" download "$@"
for deb in $debs; do
  dpkg -x "$deb" "$folder"
  { dpkg-deb -f "$deb"; printf 'Status: install ok installed\n\n'; } >>"$folder/var/lib/dpkg/status"
done
