#!/usr/bin/env bash
# Packs one finished build as .deb, .rpm and tar archive. deploy/dist.py calls it.
# Usage: deploy/package/build.sh VERSION BUILD NDP NOTICES OUT
#   NDP: an ndp that runs on this machine     NOTICES: a directory with the licences
set -euo pipefail
cd "$(dirname "$0")/../.."
version=$1 build=$2 ndp=$3 notices=$4 out=$5
umask 022
texts=$build/package-texts
doc=$texts/doc/ndp
rm -rf "$texts"
mkdir -p "$texts"/{man/man1,bash-completion/completions} "$doc/reference"

tools/man-page.sh "$ndp" | gzip -9n >"$texts/man/man1/ndp.1.gz"
"$ndp" completion >"$texts/bash-completion/completions/ndp"
install -m 644 docs/*.md "$doc"
install -m 644 docs/reference/*.md "$doc/reference"
cp -r "$notices/." "$doc"
# Debian looks for the licence under this name.
[[ ! -e $doc/LICENSE ]] || cp "$doc/LICENSE" "$doc/copyright"

# The package of a later commit is an upgrade, even with the same version.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
when() { LC_ALL=C date -u -d "@$SOURCE_DATE_EPOCH" "$1"; }
release=$(when +%Y%m%d%H%M%S)

# Both formats demand a changelog of their own. Theirs point to ours.
gzip -9n <CHANGELOG.md >"$doc/changelog.gz"
entry="Version $version. The changes are in /usr/share/doc/ndp/changelog.gz."
printf 'ndp (%s) stable; urgency=medium\n\n  * %s\n\n -- The ndp authors <>  %s\n' \
  "$version-$release" "$entry" "$(when -R)" | gzip -9n >"$doc/changelog.Debian.gz"
printf '* %s The ndp authors - %s\n- %s\n' \
  "$(when '+%a %b %d %Y')" "$version-$release" "$entry" >"$build/package-changelog"

cpack --config "$build/CPackConfig.cmake" -B "$out" \
  -D "CPACK_DEBIAN_PACKAGE_RELEASE=$release" -D "CPACK_RPM_PACKAGE_RELEASE=$release"
rm -r "$out/_CPack_Packages"
