#!/usr/bin/env bash
# Upgrades the shop, a receiver and a connector on a temporary Postgres and Kafka. Build the current binaries first.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=dev/compat/baseline.sh
source dev/compat/baseline.sh

current=${BREW_CURRENT_BIN:-$TARGET/debug}
build_baseline
"$current/brew" local run --profile compat --fast -- \
    python3 dev/compat/rolling.py "$BASELINE_BIN" "$current" "$WORK/logs/rolling"

# Version 1.2.0 has no waiting events, so its upgrade has other steps.
tests=(dev/system-tests/upgrade/test_{receiver,connector}_upgrade.py)
[[ $BASELINE != 44ceb01* ]] || tests=(dev/system-tests/upgrade/test_receiver_1_2.py)
BREW_BIN=$current BREW_BASELINE_BIN=$BASELINE_BIN "$current/brew" local run --profile compat --fast -- \
    "$TARGET/python/bin/pytest" -c dev/pytest.ini --rootdir=. "${tests[@]}" --logs="$WORK/logs/receiver"
