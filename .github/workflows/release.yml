# Publishes the tag vVERSION: the images and the chart as packages of this repository, and build/dist as a release.
# Tag only a commit that has passed the workflows "CI" and "Release tests".
name: Release
on:
  push:
    tags: ["v*"]
permissions: {}

jobs:
  publish:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: debian:12
    permissions:
      contents: write
      packages: write
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates gh git make
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
      - run: tools/install-toolchain.sh
      - run: deploy/github-release.sh ghcr.io
        env:
          REGISTRY_TOKEN: ${{ github.token }}
      - run: gh release create "$GITHUB_REF_NAME" --title "$GITHUB_REF_NAME" --notes-file build/release-notes.md build/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

  # Adds `kubectl ndp` for macOS on arm64 to the finished release, so a failure here cannot block it.
  macos:
    needs: publish
    continue-on-error: true
    runs-on: macos-15
    timeout-minutes: 60
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
      - name: Install the tools and libraries
        # --no-deps leaves out conda-forge's libc++, because the program must use that of macOS.
        run: |
          create() { micromamba create --quiet --yes --override-channels --channel conda-forge "$@"; }
          create --prefix "$PWD/build/libraries" --no-deps --file deploy/macos-libraries.txt
          create --prefix "$PWD/build/tools" cmake=4.4 ninja kubernetes-client "python=$(cat .python-version)" pip
          build/tools/bin/python -m pip install --quiet -r tests/python/requirements.txt
      - name: Build
        run: >-
          PATH="$PWD/build/tools/bin:$PATH"
          tools/portable-plugin.sh -DCMAKE_BUILD_TYPE=Release -DCMAKE_OSX_DEPLOYMENT_TARGET=14.0
          "-DCMAKE_PREFIX_PATH=$PWD/build/libraries"
      - name: Smoke test
        run: build/tools/bin/python -m pytest -q tests/portable/test_smoke.py
        env:
          NDP_BIN_DIR: ${{ github.workspace }}/build/portable/bin
          NDP_KUBECTL: ${{ github.workspace }}/build/tools/bin/kubectl
      - name: Check the libraries with otool, and publish
        # The archive comes first, so that krew's manifest never names a missing file.
        run: |
          gh release download "$GITHUB_REF_NAME" --dir build/dist --pattern kubectl-ndp.yaml --pattern SHA256SUMS
          build/tools/bin/python deploy/macos_dist.py build/portable/bin/kubectl-ndp build/libraries build/dist
          gh release upload "$GITHUB_REF_NAME" --clobber build/dist/*.tar.gz
          gh release upload "$GITHUB_REF_NAME" --clobber build/dist/kubectl-ndp.yaml build/dist/SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
