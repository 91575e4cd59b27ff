#!/usr/bin/env bash
# Uses the last commit from outside the checkout: as an archive, through `cargo install --git`, and as a git dependency.
# `make test-install` provides the servers. Arguments choose among: archive, install, library.
set -euo pipefail
cd "$(dirname "$0")/.."
checkout=$PWD
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
revision=$(git rev-parse HEAD)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod a+rx "$work"
cp -R rust-toolchain.toml .cargo "$work"
cd "$work"
# Reuses the compiled dependencies. `cargo install --git` does not read .cargo/config.toml.
export OPENSSL_NO_VENDOR=1
export CARGO_BUILD_BUILD_DIR=$target CARGO_TARGET_DIR=$work/target BREW_STATE=$work/state

new_database() {
    psql -qX "$BREW_TEST_POSTGRES" -c "create database $1"
    export DATABASE_URL=${BREW_TEST_POSTGRES%/*}/$1 KAFKA_BROKERS=$BREW_TEST_KAFKA
}

# Usage: publish_and_demo NAME BINARIES
publish_and_demo() (
    PATH=$2:$PATH
    env -u DATABASE_URL -u KAFKA_BROKERS brewctl demo
    new_database "$1"
    outbox-publisher migrate
    brewctl topics --topic "$1"
    psql -qX "$DATABASE_URL" -c "select outbox_append('cup-1', '$1', '{}')"
    outbox-publisher doctor
    BREW__ADMIN__ADDRESS=127.0.0.1:0 outbox-publisher --exit-when-drained --print-records | grep "^PUB .*topic=$1"
    brewctl outbox status --count --json | grep '"published": 1'
)

test_archive() {
    tar -xzf "$("$checkout/install/dist.sh" "$target/debug" "$work")"
    grep -q brewctl brew-*/completions/brewctl.bash
    publish_and_demo archive "$work"/brew-*/bin
}

test_install() {
    cargo install --debug --locked --git "file://$checkout" --rev "$revision" brewctl --features programs --root installed
    publish_and_demo install "$work/installed/bin"
}

test_library() (
    cargo new --vcs none library
    cd library
    cp "$checkout/crates/brew-outbox/examples/library.rs" src/main.rs
    cp "$checkout/Cargo.lock" .
    cargo add brew-outbox --git "file://$checkout" --rev "$revision" --features relay,consumer
    cargo add serde tokio --features serde/derive,tokio/macros,tokio/rt-multi-thread
    new_database library
    cargo run --config 'profile.dev.package."*".debug = false'
    [[ $(psql -qXtA "$DATABASE_URL" -c 'table reminders') == Dune ]]
)

for part in "$@"; do
    "test_$part"
    echo "PASS: $part"
done
