#!/usr/bin/env bash
# Rewrites the baseline's fixtures with its binaries. Needs the server and client programs of Postgres 15.
# Usage: regenerate.sh [RECORDER...], where a recorder is shop, outboxes, connector, maintenance, timers, receiver or watch.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=dev/compat/baseline.sh
source dev/compat/baseline.sh

# By default, run every recorder that stores JSON fields.
(($# > 0)) || set -- shop connector maintenance timers receiver watch

build_baseline
make "${CARGO_TARGET_DIR:-target}/python/bin/ready"

fixtures=dev/compat/fixtures/$BASELINE
mkdir -p "$fixtures/settings"
for service in outbox-publisher inbox-receiver order-service inventory-service payment-service payment-gateway; do
    git show "$BASELINE:services/$service/config/default.toml" >"$fixtures/settings/$service.toml"
done
python3 dev/compat/record_programs.py "$BASELINE" "$fixtures"
python3 dev/compat/record_commands.py "$BASELINE_BIN" "$fixtures"

for recorder in "$@"; do
    BREW_POSTGRES=system "$BASELINE_BIN/brew" local run --profile compat-fixtures --fast -- \
        "$TARGET/python/bin/python" "dev/compat/record_$recorder.py" "$BASELINE_BIN" "$WORK/logs/fixtures" "$fixtures"
done
