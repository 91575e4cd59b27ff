#!/usr/bin/env bash
# Uses the last commit from outside the checkout: as an archive, through `cargo install --git`, and as a git dependency.
# Also uses the crates and the chart, packaged from the working tree.
# `make test-install` provides the servers. Arguments choose among: archive, product, install, library, crates, chart.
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

# Usage: install_from_git FEATURE
install_from_git() {
    # Cargo assumes that its git checkouts never change, and would reuse another commit's build of Brew's crates.
    # It keeps separate builds for each wrapper's path.
    ln -sf "$(command -v env)" "$work/env"
    RUSTC_WORKSPACE_WRAPPER=$work/env \
        cargo install --debug --locked --git "file://$checkout" --rev "$revision" brewctl --features "$1" --root "$1"
    { BREW_SEEDED_BUG=swallows-events DATABASE_URL=$BREW_TEST_POSTGRES KAFKA_BROKERS=$BREW_TEST_KAFKA \
        "$1/bin/outbox-publisher" --exit-when-drained 2>&1 || true; } | grep 'this build has no seeded bugs'
}

test_product() (
    install_from_git product 2>&1 | tee product.log
    grep -q 'Compiling outbox-publisher v' product.log
    if grep -E 'Compiling (lab|(inventory|order|payment|shop)-service|payment-gateway) v' product.log; then
        echo "The product's install must not compile these crates." >&2
        exit 1
    fi

    cp "$checkout/docs/quickstart/app.py" .
    cat >first_event.sh <<'SH'
"$1" app.py &
curl --fail --silent --retry 30 --retry-delay 1 --retry-connrefused http://127.0.0.1:8000/ratings \
    -H 'content-type: application/json' -d '{"id": "r-1", "customer": "customer-7", "stars": 5}'
brewctl outbox wait
[ "$(curl --silent http://127.0.0.1:8000/points/customer-7)" = 10 ]
SH
    new_database product
    env PATH="$work/product/bin:$PATH" brewctl dev --schema brew --topic ratings \
        --handler http://127.0.0.1:8000/events -- sh -e first_event.sh "$target/python/bin/python"
)

test_install() {
    install_from_git programs
    publish_and_demo install "$work/programs/bin"
}

# Usage: run_example NAME SOURCE...
# Runs the Rust guide's example in a new project. SOURCE are the options of `cargo add` that locate brew-outbox.
run_example() (
    cargo new --vcs none "$1"
    cd "$1"
    # A new database would also get the events of an earlier run on the same topic.
    sed "s/library\.loans/$1.loans/" "$checkout/crates/brew-outbox/examples/library.rs" >src/main.rs
    cargo add brew-outbox "${@:2}" --features relay,consumer
    cargo add serde@1 --features derive
    cargo add tokio@1 --features macros,rt-multi-thread
    # Cargo reuses a dependency's build only with the same version and profile.
    cp "$checkout/Cargo.lock" .
    sed -n '/^\[profile\.dev/,/^$/p' "$checkout/Cargo.toml" >>Cargo.toml
    new_database "$1"
    cargo run
    [[ $(psql -qXtA "$DATABASE_URL" -c 'select reminders from loans') == 1 ]]
)

test_library() {
    run_example library --git "file://$checkout" --rev "$revision"
}

# The registry holds only Brew's crates, because replacing all of crates.io would compile every dependency again.
# Its URL differs in each run, so Cargo cannot reuse the build of an older crate with the same version.
test_crates() (
    env -u CARGO_BUILD_BUILD_DIR make -C "$checkout" package TARGET="$work/target"
    mkdir -p packaged/{.cargo,registry}
    cd packaged
    cat >.cargo/config.toml <<TOML
registries.local.index = "file://$PWD/registry"
source.local = { registry = "file://$PWD/registry", replace-with = "unpacked" }
source.unpacked.directory = "registry"
[patch.crates-io]
TOML
    for archive in "$work"/target/package/*.crate; do
        crate=$(basename "$archive" .crate)
        tar -xzf "$archive" -C registry
        echo '{"files": {}}' >"registry/$crate/.cargo-checksum.json"
        echo "${crate%-*} = { version = '${crate##*-}', registry = 'local' }" >>.cargo/config.toml
    done
    run_example crates --registry local
)

test_chart() (
    cd "$checkout"
    deploy/helm/package_test.sh
)

for part in "$@"; do
    "test_$part"
    echo "PASS: $part"
done
