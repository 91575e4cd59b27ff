#!/usr/bin/env bash
# Runs the outbox, relay, inbox and publisher suites on Postgres 14, 16 and 18, and checks that
# Postgres 13 is refused. micromamba installs the servers from conda-forge. The arguments go to `cargo test`.
set -euo pipefail
cd "$(dirname "$0")/../.."
TARGET=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)

# Usage: on_postgres VERSION COMMAND...
on_postgres() {
    local prefix=$TARGET/postgres/$1
    [[ -x $prefix/bin/postgres ]] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "postgresql=$1"
    BREW_POSTGRES=system BREW_POSTGRES_BIN=$prefix/bin "$TARGET/debug/brew" local run --profile "postgres-$1" --fast -- "${@:2}"
}

# Each command must fail and name the version, and none may create a table.
# shellcheck disable=SC2329 # The loop calls the inner functions by name.
is_refused() {
    local command output
    export DATABASE_URL=$BREW_TEST_POSTGRES BREW__DATABASE__URL=$BREW_TEST_POSTGRES KAFKA_BROKERS=$BREW_TEST_KAFKA
    sql() { "$BREW_POSTGRES_BIN/psql" -XAtq -v ON_ERROR_STOP=1 "$DATABASE_URL" "$@"; }
    publisher() { env -u BREW__DATABASE__URL "$TARGET/debug/outbox-publisher" "$@"; }
    script() { publisher migrate --sql | sql; }
    service() { "$TARGET/debug/order-service" migrate; }
    for command in "publisher migrate" "publisher migrate --adopt --dry-run" "publisher doctor" script service; do
        if output=$($command 2>&1) || [[ $output != *"Postgres 14 or later"* ]]; then
            echo "Postgres 13 was not refused by: $command"$'\n'"$output" >&2
            return 1
        fi
    done
    [[ $(sql -c "select count(*) from pg_tables where schemaname = 'public'") == 0 ]]
    echo "Postgres 13 is refused"
}

if [[ ${1:-} == is-refused ]]; then
    is_refused
    exit
fi
on_postgres 13 dev/compat/postgres.sh is-refused

# Selecting packages with -p would build the dependencies again, with other features. This runner skips the others.
# shellcheck disable=SC2016
runner='["sh", "-c", "case $CARGO_PKG_NAME in outbox|relay|inbox|outbox-publisher) exec \"$@\";; esac", "sh"]'
for version in ${POSTGRES_VERSIONS:-14 16 18}; do
    on_postgres "$version" "${CARGO:-cargo}" test --config "target.'cfg(all())'.runner = $runner" --test it "$@"
done
