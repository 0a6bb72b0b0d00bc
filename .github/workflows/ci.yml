# The make targets of .ci/run side by side, and .ci/release.
name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        debian: ["12"]
        command:
          - make -k test page-test
          - make -k release-test release-integration soak
          - make -k chart-test conformance native-image-test driver-test e2e
          - make -k lint
          - .ci/release
        include:
          - {debian: "13", command: make -k demo test}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: debian:${{ matrix.debian }}
      # The tests make namespaces and control groups, and start containers.
      options: --privileged --cgroupns=host --init
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # the linters compare with an older commit
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/e2e/modules/containerd/go.mod
          cache: ${{ contains(matrix.command, 'e2e') }}
          cache-dependency-path: tests/**/go.sum
      - run: ${{ matrix.command }}

  dockerfile:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: docker build --tag ndp . && docker run --rm ndp --version
