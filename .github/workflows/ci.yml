# The make targets of .ci/run side by side, and release-integration, because user-test has sanitizers here.
# tests/integration/test_contributor_scripts.py compares both files. weekly.yml runs .ci/release.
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
          - make -k user-test root-test page-test
          - make -k release-test release-integration dumps-test
          - make -k chart-test native-image-test e2e
          - make -k lint-quick tidy-new vet
        include:
          - {debian: "13", command: make -k demo test}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:${{ matrix.debian }}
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
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/e2e/modules/containerd/go.mod
          cache: ${{ contains(matrix.command, 'e2e') }}
          cache-dependency-path: tests/**/go.sum
      # As in .ci/run. Debian 13 starts like a new user's machine, where make installs what it needs.
      - if: matrix.debian == '12'
        run: tools/install-deps.sh dev lint release page zsh e2e driver debian-root
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
      - run: tools/install-toolchain.sh
      - run: ${{ matrix.command }}

  dockerfile:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: docker build --tag ndp . && docker run --rm ndp --version
