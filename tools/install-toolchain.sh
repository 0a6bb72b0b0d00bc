#!/usr/bin/env bash
# Makes GCC 16, CMake 4.4 and Python 3.15 from conda-forge the defaults of a Debian system. Needs root and micromamba.
# It is meant for a build container, because all programs of the system then load this GCC's libstdc++.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(<.python-version)
# GCC has its own directory, so that the loader does not find Python's libraries.
gcc=/opt/ndp/gcc tools=/opt/ndp/tools
machine=$(uname -m)
create() { micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$@"; }

create $gcc "gxx_impl_linux-${machine#x86_}=16"
create $tools cmake=4.4 "python=$version"
ln -sf -t /usr/local/bin $tools/bin/{cmake,cpack,python3,"python$version"}

# The programs must use Debian's glibc and libraries, and must not name this directory.
directory=$(dirname "$("$gcc/bin/$machine-conda-linux-gnu-g++" -print-libgcc-file-name)")
cp "$directory/builtin.specs" "$directory/specs"
# tests/isolate.sh finds the loader's directory through this link.
ln -sf $gcc/lib/libstdc++.so.6 "$directory/libstdc++.so"
for name in cc c++ gcc g++; do
  printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$gcc/bin/$machine-conda-linux-gnu-$name" >/usr/local/bin/$name
  chmod 755 /usr/local/bin/$name
done
echo $gcc/lib >/etc/ld.so.conf.d/00-ndp-gcc.conf
/sbin/ldconfig
# For Debian's Clang, also if it is installed later.
mkdir -p /usr/lib/llvm-22/bin
echo "--gcc-install-dir=$directory" | tee /usr/lib/llvm-22/bin/clang{,++}.cfg >/dev/null
