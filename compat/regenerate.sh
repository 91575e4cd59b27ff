#!/usr/bin/env bash
# Rewrites compat/fixtures with the baseline's binaries. Needs the server and client programs of Postgres 15.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=compat/baseline.sh
source compat/baseline.sh

export_baseline
build_baseline
python3 -m venv "$WORK/venv"
"$WORK/venv/bin/pip" install --quiet 'confluent-kafka==2.*'

mkdir -p compat/fixtures/{databases,settings}
cp "$BASELINE_SOURCE/crates/relay/examples/whole_way.rs" compat/fixtures/
for service in "$BASELINE_SOURCE"/services/*; do
    cp "$service/config/default.toml" "compat/fixtures/settings/$(basename "$service").toml"
done
python3 compat/record_commands.py "$BASELINE_BIN" >compat/fixtures/commands.txt
BREW_POSTGRES=system "$BASELINE_BIN/brew" local run --profile compat-fixtures --fast -- \
    "$WORK/venv/bin/python" compat/record_shop.py "$BASELINE_BIN" "$WORK/logs/fixtures"
