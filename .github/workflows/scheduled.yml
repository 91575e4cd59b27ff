# Runs the slow suites in full, once a week. dev/README.md describes them.
name: Slow suites

on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0
  # Maven would prefer the runner's older Java to the one from .ci/install.
  JAVA_HOME: ""

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        suite: [advice, compat, console, consumers, debezium, dev, failover, faults, fuzz, install, kafka, newcomer,
                operations, orms, pooler, postgres, privileges, random-soak, receiver, replay, rotation, soak, timers,
                writers]
    runs-on: ubuntu-24.04
    env:
      BREW_POSTGRES: system
      BREW_KAFKA: jars
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # test-compat builds an earlier release.
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/install
      - if: matrix.suite == 'fuzz'
        run: cargo install --locked cargo-fuzz
      - run: make test-${{ matrix.suite }}

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked cargo-deny
      - run: cargo deny check advisories

  manual:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/install
      - run: kind create cluster --wait 5m
      - run: make test-manual CASES=slow_
      - run: make test-manual

  kubernetes:
    strategy:
      fail-fast: false
      matrix:
        suite: [helm, production]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: BREW_REGISTRY='' BREW_VERSION=dev docker compose build
      - run: kind create cluster --wait 5m
      - run: make k8s-${{ matrix.suite }}
        env:
          # The cluster pulls the other images itself.
          K8S_LOAD_IMAGE: sh -c 'case $0 in brew/*) kind load docker-image $0;; esac'
