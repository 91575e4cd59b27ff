#!/usr/bin/env bash
# Upgrades the shop, a receiver, a Rust consumer and a connector on a temporary Postgres and Kafka. Build the current binaries first.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=dev/compat/baseline.sh
source dev/compat/baseline.sh

current=${BREW_CURRENT_BIN:-$TARGET/debug}
build_baseline
"$current/brew" local run --profile compat --fast -- \
    python3 dev/compat/rolling.py "$BASELINE_BIN" "$current" "$WORK/logs/rolling"

BREW_BIN=$current BREW_BASELINE_BIN=$BASELINE_BIN "$current/brew" local run --profile compat --fast -- \
    "$TARGET/python/bin/pytest" -c dev/pytest.ini --rootdir=. dev/system-tests/upgrade --logs="$WORK/logs/receiver"
