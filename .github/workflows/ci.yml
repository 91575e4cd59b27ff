# Runs the README's two commands and the linters. .ci/run adds the suites that need more tools.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: 0
  # Maven would prefer the runner's older Java to the one from .ci/install.
  JAVA_HOME: ""

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # Some tests start and kill servers of their own, which needs the server programs instead of Docker.
      BREW_POSTGRES: system
      BREW_KAFKA: jars
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/install
      - run: make demo
      - run: make test test-slow

  other-systems:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, ubuntu-24.04-arm, ubuntu-24.04]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: make demo YES=1
      # Without the variable CI, a test that needs a further tool is skipped, as on a newcomer's machine.
      - run: env -u CI make test

  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/install
      - run: make fmt-check links lint-scripts lint-workflows tidy lint doc
