#!/usr/bin/env bash
# Decides where the compiler and the libraries come from, gets them, and runs CMake.
# Usage: tools/configure.sh demo|test|check
#
#   apt      Debian 12, Ubuntu 24.04 or later with the toolchain, if the packages are installed or we are root
#   system   any other system on which CMake finds all that it needs
#   conda    build/conda, made from conda-forge; once it exists, it stays in use
#
# The demo and the tests share build/demo. On Debian, `make check` and CI use build/dev instead, and so do
# the tests once that directory exists.
set -euo pipefail
cd -P "$(dirname "$0")/.."
# shellcheck source=tools/environment.sh
source tools/environment.sh
purpose=$1
if [[ $purpose == test && (-n ${CI:-} || -e build/dev/build.ninja) ]]; then purpose=check; fi
log=build/system-check.log

fail() {
  printf '%s\n' "$@" >&2
  exit 1
}

os_release() { sed -n "s/^$1=//p" "${NDP_OS_RELEASE:-/etc/os-release}" 2>/dev/null | tr -d '"' || true; }

# The purpose for tools/install-deps.sh, or nothing if the toolchain or apt's packages are too old.
apt_packages() {
  local version
  tools/has-toolchain.sh 2>/dev/null || return 0
  version=$(os_release VERSION_ID)
  case $(os_release ID)-$purpose in
    # Debian's next release has no number.
    debian-demo) ! at_least "${version:-99}" 12 || echo demo ;;
    debian-test) ! at_least "${version:-99}" 12 || echo build ;;
    debian-check) ! at_least "${version:-99}" 12 || echo dev ;;
    ubuntu-demo) ! at_least "$version" 24.04 || echo demo ;;
    ubuntu-*) ! at_least "$version" 24.04 || echo build ;;
  esac
}

# Whether a new build/demo uses Clang, which compiles faster than GCC (docs/adr/0012). As root, installs it.
prefers_clang() {
  [[ -z ${CXX:-} && -n $packages && $(os_release ID) == debian ]] || return
  if ! command -v clang++-22 >/dev/null && [[ $(id -u) == 0 ]]; then
    tools/install-deps.sh clang || { echo "Could not install Clang 22. Using the default compiler." && return 1; }
  fi
  # Clang may have found the library of an older GCC.
  [[ $(clang++-22 -E -P -include version -x c++ - <<<_GLIBCXX_RELEASE 2>/dev/null | tail -n 1) -ge 16 ]]
}

# Whether `make check` will use build/dev. Large units shorten the first build, but lengthen each build after an edit.
checks_elsewhere() {
  [[ ${way:-} == apt && $(os_release ID) == debian ]] &&
    [[ $(id -u) == 0 || -z $(tools/install-deps.sh --missing dev) ]]
}

# CMake reports each optional library that it does not find, so its output is shown only if it fails.
configure_preset() {
  local output
  echo "Configuring the build in build/demo."
  output=$(cmake --preset demo "$@" 2>&1) || { echo "$output" >&2 && return 1; }
}

# Runs CMake for build/demo, unless it has run with these tools. With new tools, it starts from nothing.
configure() {
  local tools options=()
  tools=$(command -v cmake "${CXX:-c++}" && cat build/conda/packages.txt 2>/dev/null) || true
  [[ $(cat build/demo/tools 2>/dev/null) == "$tools" ]] || rm -rf build/demo
  if [[ ! -e build/demo ]] && prefers_clang; then local -x CXX=clang++-22; fi
  if [[ ! -e build/demo ]] && checks_elsewhere; then options+=("-DNDP_UNITS=$(tools/jobs.sh --units)"); fi
  if [[ $purpose != demo && ! -e build/demo/with-tests ]]; then
    configure_preset -DNDP_TESTS=ON "${options[@]}" || { rm -f build/demo/build.ninja && return 1; }
    touch build/demo/with-tests
  elif [[ ! -e build/demo/build.ninja ]]; then
    configure_preset "${options[@]}" || return
  elif [[ $purpose == demo ]]; then
    # After an update, the build would run CMake with its output. If this fails, the build shows why.
    cmake --build build/demo --target build.ninja &>/dev/null || true
  fi
  echo "$tools" >build/demo/tools
}

system_serves() {
  tools/has-toolchain.sh || return
  # The isolated tests see no other programs.
  [[ $purpose == demo ]] || PATH=/usr/bin:/bin type cc c++ ninja openssl || return
  configure
}

# create PREFIX: with the packages on standard input.
create() {
  local specs
  mapfile -t specs
  "$conda" create --yes --override-channels --channel conda-forge --prefix "$PWD/$1" "${specs[@]}" &>build/conda.log ||
    fail "$conda could not make build/conda (build/conda.log says why). It needs access to conda-forge, and 3 GB of space."
}

# An environment is never updated, because its files are older than the objects that were built with the last one.
make_environment() {
  local specs program
  cmp -s tools/conda-packages.txt build/conda/packages.txt && return
  [[ -n $conda ]] || fail "tools/conda-packages.txt has changed. Put micromamba, mamba or conda in PATH."
  specs=$(sed -e '/^#/d; /^$/d' -e "s/ARCH/$(uname -m | sed s/x86_//)/" tools/conda-packages.txt)
  echo "The system's packages do not serve. Getting the compiler and the libraries from conda-forge, into build/conda."
  rm -rf build/conda build/venv
  create build/conda < <(grep -v ^util-linux <<<"$specs")
  # That package depends on an older Python.
  create build/conda/opt/util-linux < <(grep ^util-linux <<<"$specs")
  for program in mount umount unshare; do ln -s "../opt/util-linux/bin/$program" build/conda/bin/; done
  cp tools/conda-packages.txt build/conda/packages.txt
}

glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || glibc="glibc 0"
at_least "${glibc#* }" 2.28 ||
  fail "This needs Linux with glibc 2.28 or later. On other systems, run it in a Linux container."
mkdir -p build
packages=$(apt_packages)
missing=$([[ -z $packages ]] || tools/install-deps.sh --missing "$packages")
# After `conda init`, these programs are often only functions of the user's shell.
conda=$(command -v micromamba mamba "${MAMBA_EXE:-}" conda "${CONDA_EXE:-}" | sed -n 1p) || true

if [[ -e build/conda/packages.txt ]]; then
  way=conda
elif [[ -n $packages && (-z $missing || $(id -u) == 0) ]]; then
  way=apt
elif system_serves >$log 2>&1; then
  way=system
elif [[ -n $conda ]]; then
  way=conda
else
  fail "This system lacks tools or libraries that ndp needs ($log says which)." \
    "Put micromamba, mamba or conda in PATH and run this again. That needs no root." \
    ${missing:+"Or: sudo apt-get update && sudo apt-get install --no-install-recommends $missing"}
fi

case $way in
  apt) tools/install-deps.sh "$packages" ;;
  conda) make_environment ;;
esac
# shellcheck source=tools/environment.sh
source tools/environment.sh
if [[ $way == apt && $packages == dev ]]; then
  rm -f build/demo/with-tests
  MAKEFLAGS='' make --silent build/dev/build.ninja
elif [[ $way != system ]]; then
  configure
fi
