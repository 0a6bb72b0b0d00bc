#!/usr/bin/env bash
# Publishes a tag's images and chart under the name of the repository, for .github/workflows/release.yml.
# The workflow then uploads build/dist. It needs GitHub's variables, and the password in REGISTRY_TOKEN.
# Usage: deploy/github-release.sh REGISTRY_HOST [ARGUMENT OF MAKE]...
set -euo pipefail
cd "$(dirname "$0")/.."
host=$1
version=$(sed -n 's/^project(ndp VERSION \([^ ]*\) .*/\1/p' CMakeLists.txt)
if [[ $GITHUB_REF_NAME != "v$version" ]]; then
  echo "The tag is $GITHUB_REF_NAME, but CMakeLists.txt has version $version; expected the tag v$version." >&2
  exit 1
fi

make skopeo
skopeo login --username "$GITHUB_ACTOR" --password-stdin "$host" <<<"$REGISTRY_TOKEN"
# Names of images have no capitals.
make "${@:2}" publish REGISTRY="$host/${GITHUB_REPOSITORY,,}" \
  DOWNLOADS="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
