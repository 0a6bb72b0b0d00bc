#!/usr/bin/env bash
# Packs finished builds and the chart into build/package. The first build must run on this machine.
# Usage: deploy/package/build.sh build/release build/arm64
set -euo pipefail
cd "$(dirname "$0")/../.."
umask 022
out=build/package
texts=build/package-texts
rm -rf "$out" "$texts"
mkdir -p "$out" "$texts"/{man/man1,bash-completion/completions,doc/ndp/licenses}

tools/man-page.sh "$1/bin/ndp" | gzip -9n >"$texts/man/man1/ndp.1.gz"
"$1/bin/ndp" completion >"$texts/bash-completion/completions/ndp"
cp -r docs/*.md docs/reference "$texts/doc/ndp"
linked=$(cd deploy/image && python3 -Bc 'import build; print(*build.LINKED)')
for library in $linked libstdc++6; do
  cp "/usr/share/doc/$library/copyright" "$texts/doc/ndp/licenses/$library"
done

# The package of a later commit is an upgrade, even with the same version.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
release=$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)
for build in "$@"; do
  cpack --config "$build/CPackConfig.cmake" -B "$PWD/$out" \
    -D "CPACK_DEBIAN_PACKAGE_RELEASE=$release" -D "CPACK_RPM_PACKAGE_RELEASE=$release"
  rm -r "$out/_CPack_Packages"
done
build/chart/helm package deploy/chart --destination "$out"
cd "$out"
sums=$(sha256sum -- *)
echo "$sums" | tee SHA256SUMS
