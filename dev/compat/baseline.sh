# shellcheck shell=bash
# Exports and builds the baseline. The other scripts source this file from the repository root.

BASELINE=${BREW_BASELINE:-1fbac7d6}
CARGO=${CARGO:-cargo}
mkdir -p "${CARGO_TARGET_DIR:-target}"
TARGET=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
WORK=$TARGET/compat
BASELINE_SOURCE=$WORK/$BASELINE/source
BASELINE_TARGET=$WORK/$BASELINE/target
BASELINE_BIN=${BREW_BASELINE_BIN:-$BASELINE_TARGET/debug}

export_baseline() {
    [[ -d $BASELINE_SOURCE ]] && return
    if ! git cat-file -e "$BASELINE^{commit}"; then
        echo "Commit $BASELINE is missing. In a shallow clone, run: git fetch --unshallow" >&2
        return 1
    fi
    local partial=$BASELINE_SOURCE.partial
    rm -rf "$partial"
    mkdir -p "$partial"
    # With the commit's file times, Cargo would reuse what a later tree had built before its version was raised.
    git archive "$BASELINE" | tar -xm -C "$partial"
    # Only the current compiler is sure to be installed.
    cp rust-toolchain.toml "$partial"
    # The upgrade of a Rust consumer runs the same program on both versions of the library.
    cp crates/brew-outbox/examples/consume.rs "$partial/crates/brew-outbox/examples"
    # Cargo identifies a workspace crate by its name, version and relative path. With the same version, the baseline's
    # crates would share fingerprints and artifacts with the current ones.
    if grep -qxF "$(grep -m1 '^version = ' Cargo.toml)" "$partial/Cargo.toml"; then
        echo "Raise the version in Cargo.toml: $BASELINE has the same one." >&2
        return 1
    fi
    mv "$partial" "$BASELINE_SOURCE"
}

build_baseline() {
    if [[ -z ${BREW_BASELINE_BIN:-} ]]; then
        export_baseline
        # Selecting fewer packages would change the dependencies' features, and Cargo would compile them again.
        # With the flags of `make build`, the baseline reuses the dependencies in the main target directory. Only its
        # binaries go elsewhere, so that they do not overwrite the current ones.
        (
            cd "$BASELINE_SOURCE" || exit
            CARGO_INCREMENTAL=0 CARGO_BUILD_BUILD_DIR=${CARGO_BUILD_BUILD_DIR:-$TARGET} CARGO_TARGET_DIR=$BASELINE_TARGET \
                "$CARGO" build --locked --workspace --features runtime/seeded-bugs --bins --examples
        )
    fi
    if [[ ! -x $BASELINE_BIN/brew ]]; then
        echo "$BASELINE_BIN does not contain the baseline's binaries." >&2
        return 1
    fi
}
