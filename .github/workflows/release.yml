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
      - run: deploy/github-release.sh ghcr.io
        env:
          REGISTRY_TOKEN: ${{ github.token }}
      - run: gh release create "$GITHUB_REF_NAME" --title "$GITHUB_REF_NAME" --notes-file build/release-notes.md build/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
