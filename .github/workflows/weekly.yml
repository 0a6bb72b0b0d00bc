# .ci/release takes hours, so it runs weekly, and by hand before a tag.
name: Release tests
on:
  workflow_dispatch:
  schedule:
    - cron: "17 3 * * 1"
permissions:
  contents: read

jobs:
  release-tests:
    strategy:
      fail-fast: false
      matrix:
        part: [dra, features, clusters, upgrade, packages, sanitizers, soak, systems, conda, guest]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12
      # The tests make namespaces and control groups, and start containers.
      options: --privileged --cgroupns=host --init
      volumes: ["/usr/local/lib/android:/unused"]
    steps:
      # The tools alone take 9 GB of the runner's small disk.
      - run: rm -rf /unused/*
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The part `upgrade` builds the last release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/e2e/modules/containerd/go.mod
          cache-dependency-path: tests/**/go.sum
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
      - run: tools/install-toolchain.sh
      - run: .ci/release ${{ matrix.part }}
