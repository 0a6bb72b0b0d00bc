#!/usr/bin/env bash
# Builds the programs and the image of the last release in build/last-release. Needs the clone's history.
set -euo pipefail
cd "$(dirname "$0")/.."
release=$(<tests/integration/released/LAST)
checkout=build/last-release

if ! commit=$(git rev-parse --quiet --verify "$release^{commit}"); then
  echo "This clone lacks the last release, $release. Run git fetch --unshallow, or set NDP_LAST_RELEASE." >&2
  exit 1
fi
git init --quiet $checkout
git -C $checkout fetch --quiet --depth=1 "$PWD" "$commit"
git -C $checkout checkout --quiet --force FETCH_HEAD
make -C $checkout native-image RELEASE_TARGETS="ndp ndp-kube ndp-sim"
