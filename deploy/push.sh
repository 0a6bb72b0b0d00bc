#!/usr/bin/env bash
# Pushes the image to REGISTRY/ndp:VERSION, for `make push` and `make publish`. Log in to the registry first.
# Usage: deploy/push.sh check REGISTRY                           only checks the name, before a long build
#        deploy/push.sh native REGISTRY                          the image of `make native-image`
#        deploy/push.sh dockerfile REGISTRY BUILDER [PLATFORM]   builds it first; BUILDER: docker, podman, buildah, auto
#        deploy/push.sh dist REGISTRY                            the image of `make dist`, and its chart
# It must also run with the bash and sed of macOS.
set -euo pipefail
cd "$(dirname "$0")/.."
what=$1 registry=$2
version=$(sed -n 's/^project(ndp VERSION \([^ ]*\) .*/\1/p' CMakeLists.txt)
image=$registry/ndp:$version
digest_file=build/pushed-digest

fail() {
  echo "$*" >&2
  exit 1
}

# Without a host, the tools would push to Docker Hub, and some runtimes would pull from elsewhere.
check_registry() {
  local LC_ALL=C name='[a-z0-9]+([._-]+[a-z0-9]+)*'
  local pattern="^$name(:[0-9]+)?(/$name)*\$" host=${registry%%/*}
  [[ $registry =~ $pattern && ($host == *[.:]* || $host == localhost) ]] ||
    fail "REGISTRY is \"$registry\"; expected a host and an optional path in lower case, such as REGISTRY=registry.example/team"
}

copy() {
  skopeo copy --all --preserve-digests --retry-times 2 --digestfile "$digest_file" "$1" "docker://$2"
}

build_and_push() {
  local builder=$1 platform=${2:-}
  if [[ $builder == auto ]]; then
    builder=$(command -v docker || command -v podman || command -v buildah) ||
      fail "The image is built with the Dockerfile here. Install Docker, Podman or Buildah."
  fi
  "$builder" build ${platform:+--platform "$platform"} --tag "$image" \
    --label org.opencontainers.image.title=ndp --label "org.opencontainers.image.version=$version" \
    --label "org.opencontainers.image.revision=$(git describe --always --dirty --abbrev=40 --exclude='*')" .
  # Podman can be installed under Docker's name.
  if [[ $("$builder" push --help) == *--digestfile* ]]; then
    "$builder" push --digestfile "$digest_file" "$image"
  else
    "$builder" push "$image" | tee build/push.log
    sed -n 's/.*digest: \(sha256:[0-9a-f]*\).*/\1/p' build/push.log | tail -n 1 >"$digest_file"
  fi
}

# With the digest, a new image changes the pods, and nodes pull it although they know the tag.
write_values() {
  local digest
  digest=$(<"$digest_file")
  [[ $digest == sha256:* ]] || fail "The push did not tell the image's digest."
  printf 'image:\n  repository: "%s"\n  tag: "%s"\n' "$registry/ndp" "$version@$digest" >build/image.yaml
  echo "Pushed $image@$digest. To install or upgrade it:"
  echo "  helm upgrade --install nvidia-device-plugin deploy/chart --namespace kube-system --values build/image.yaml"
}

publish() {
  local archive=(build/dist/ndp-image-*.tar)
  [[ $(tar -xzOf "build/dist/ndp-$version.tgz" ndp/values.yaml) == *"repository: $registry/ndp"$'\n'* ]] ||
    fail "The chart in build/dist names another image. Run make publish REGISTRY=$registry."
  # The chart comes last, so that it never names a missing image.
  copy "oci-archive:${archive[0]}" "$image"
  copy oci:build/dist-chart "$registry/charts/ndp:$version"
  tee build/release-notes.md <<END
To install or upgrade ndp $version:

    helm upgrade --install nvidia-device-plugin oci://$registry/charts/ndp --version $version --namespace kube-system

The image is \`$image\`. Before an upgrade, read CHANGELOG.md.
END
}

check_registry
mkdir -p build
case $what in
  check) ;;
  native)
    copy "oci-archive:build/image/ndp-$version-$(dpkg --print-architecture).tar" "$image"
    write_values
    ;;
  dockerfile)
    build_and_push "${@:3}"
    write_values
    ;;
  dist) publish ;;
  *) fail "Unknown command \"$what\"; see the top of $0." ;;
esac
