#!/usr/bin/env bash
# Keeps outdated versions of the statically linked Debian libraries out of the programs.
# Usage: tools/linked-libraries.sh warn              lists the libraries for which Debian has an update
#        tools/linked-libraries.sh update            installs these updates, or fails
#        tools/linked-libraries.sh track DIRECTORY   cleans this build directory if a library has changed
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."
read -ra libraries <<<"$(tools/install-deps.sh --libraries)"
sysroot=build/arm64-libraries

# installed ROOT PACKAGE...: prints the name and version of each package that is installed.
installed() {
  dpkg-query --admindir="$1/var/lib/dpkg" -W -f '${Package} ${Version}\n' "${@:2}" 2>/dev/null | grep ' .' || true
}

# outdated ARCH ROOT PACKAGE...: prints "NAME VERSION -> NEWER" for each package that has an update.
outdated() {
  local present offered name version newest
  present=$(installed "${@:2}")
  [[ -n $present ]] || return 0
  offered=$(tools/unpack-debs.sh --versions "$1" "${@:3}") || return
  while read -r name version; do
    newest=$(sed -n "s/^$name //p" <<<"$offered")
    if dpkg --compare-versions "$version" lt "$newest"; then echo "$name $version -> $newest"; fi
  done <<<"$present"
}

outdated_on_host() { outdated "$(dpkg --print-architecture)" "" "${libraries[@]}"; }

explain() {
  printf '%s\n%s\nTo update them, run: sudo apt-get update && sudo apt-get install %s\n' \
    "$1" "$2" "$(cut -d' ' -f1 <<<"$2" | xargs)" >&2
}

case ${1:-} in
  warn)
    if ! old=$(outdated_on_host); then
      echo "WARNING: could not check whether the libraries in the image are outdated." >&2
    elif [[ -n $old ]]; then
      explain "WARNING: the image links outdated libraries, which may lack security fixes:" "$old"
    fi
    ;;
  update)
    old=$(outdated_on_host)
    if [[ -n $old && $(id -u) -eq 0 ]]; then
      printf 'updating:\n%s\n' "$old"
      apt-get update -qq
      cut -d' ' -f1 <<<"$old" | DEBIAN_FRONTEND=noninteractive xargs apt-get install -y -qq --no-install-recommends >/dev/null
      old=$(outdated_on_host)
    fi
    if [[ -n $old ]]; then
      explain "A release must not link these outdated libraries:" "$old"
      exit 1
    fi
    # tools/install-deps.sh unpacks them again.
    old=$(outdated arm64 "$sysroot" "${libraries[@]}")
    [[ -z $old ]] || rm -r "$sysroot"
    ;;
  track)
    # Ninja misses an update, because the files of a package keep the time at which Debian built them.
    if [[ $2 == */arm64 ]]; then
      versions=$(installed "$sysroot" "${libraries[@]}")
    else
      versions=$(installed "" "${libraries[@]}" && { c++ -dumpfullversion 2>/dev/null || true; })
    fi
    if [[ -n $versions && $versions != "$(cat "$2/libraries.txt" 2>/dev/null)" ]]; then
      cmake --build "$2" --target clean
      echo "$versions" >"$2/libraries.txt"
    fi
    ;;
  *) echo "Unknown command \"${1:-}\"; see the top of $0." >&2 && exit 2 ;;
esac
