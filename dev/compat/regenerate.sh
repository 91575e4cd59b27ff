#!/usr/bin/env bash
# Rewrites the baseline's fixtures with its binaries. Needs the server and client programs of Postgres 15.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=dev/compat/baseline.sh
source dev/compat/baseline.sh

export_baseline
build_baseline
make "${CARGO_TARGET_DIR:-target}/python/bin/ready"

fixtures=dev/compat/fixtures/$BASELINE
mkdir -p "$fixtures"/{databases,outboxes,settings}
cp "$BASELINE_SOURCE/crates/brew-outbox/examples/library.rs" "$fixtures/"
for service in "$BASELINE_SOURCE"/services/*; do
    cp "$service/config/default.toml" "$fixtures/settings/$(basename "$service").toml"
done
python3 dev/compat/record_commands.py "$BASELINE_BIN" >"$fixtures/commands.txt"
for script in record_shop record_outboxes; do
    BREW_POSTGRES=system "$BASELINE_BIN/brew" local run --profile compat-fixtures --fast -- \
        "$TARGET/python/bin/python" "dev/compat/$script.py" "$BASELINE_BIN" "$WORK/logs/fixtures" "$fixtures"
done
