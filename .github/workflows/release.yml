# Publishes a release from one tag. dev/releasing.md describes the settings and each step.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0
  REGISTRY: ${{ vars.REGISTRY }}
  TAG: ${{ github.ref_name }}

jobs:
  test:
    runs-on: ubuntu-24.04
    env:
      BREW_POSTGRES: system
      BREW_KAFKA: jars
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # Cargo clones the checkout in test-install.
      - run: make release-notes require-registry
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/install
      - run: make test test-install

  build:
    needs: test
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      # The archive runs only where glibc is at least as new as on the machine that built it.
      - name: Build the archive on Debian 12
        run: >-
          docker run --rm --volume "$PWD:/brew" --workdir /brew rust:1.100-bookworm sh -c
          'apt-get update && apt-get install --yes cmake && git config --global safe.directory /brew && make dist'
      - &login
        name: Log in to the registry
        env:
          USERNAME: ${{ secrets.REGISTRY_USERNAME }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: docker login "${REGISTRY%%/*}" --username "$USERNAME" --password-stdin <<<"$PASSWORD"
      - run: make push VERSION="${TAG#v}" TAG_SUFFIX=-${{ matrix.arch }}
      - uses: actions/upload-artifact@v4
        with:
          name: archive-${{ matrix.arch }}
          path: target/archives
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: target/archives
          merge-multiple: true
      - *login
      - run: make release-files publish-images publish-chart publish-release
        env:
          GH_TOKEN: ${{ github.token }}

  # The crates come last, because a version on crates.io cannot be replaced.
  crates:
    needs: publish
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: make publish-crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
