#!/usr/bin/env bash
# Tests the Django and TypeORM recipes of docs/outbox/orms.md. Needs psql, npm and these variables:
#   BREW_TEST_POSTGRES  a superuser's URL on a temporary server; a role named brew also tests the pinned search_path
#   PUBLISHER           the path of outbox-publisher
#   PYTHON              a Python with Django and psycopg
set -euo pipefail
: "${BREW_TEST_POSTGRES:?}" "${PUBLISHER:?}" "${PYTHON:?}"
# The projects run in another folder. Resolving symbolic links would take Python out of its virtual environment.
[[ $PUBLISHER == /* ]] || PUBLISHER=$PWD/$PUBLISHER
[[ $PYTHON == /* ]] || PYTHON=$PWD/$PYTHON

WORK=$(mktemp -d)
PREFIX=orms_$$
export PYTHONDONTWRITEBYTECODE=1 DJANGO_SETTINGS_MODULE=settings
unset BREW_CONFIG BREW__DATABASE__URL

# Usage: sql URL STATEMENT
sql() { psql -XAtq -v ON_ERROR_STOP=1 "$1" -c 'set client_min_messages = warning' -c "$2"; }

clean_up() {
    cd /
    rm -rf "$WORK"
    for name in {,test_}"$PREFIX"_{django,typeorm}; do
        sql "$BREW_TEST_POSTGRES" "drop database if exists $name with (force)"
    done
}
trap clean_up EXIT

url_of() { echo "${BREW_TEST_POSTGRES%/*}/$1"; }

brew_sql() { DATABASE_URL="$DATABASE_URL?schema=brew" "$PUBLISHER" migrate --sql --name ratings; }

# Usage: expect WHAT EXPECTED ACTUAL
expect() {
    [[ $3 == "$2" ]] || { echo "$1: expected '$2', got '$3'" >&2; exit 1; }
}

# Checks a test database after its tests. Each project commits one event, and then flushes or drops its tables.
check_outbox() {
    expect "committed events" 1 "$(sql "$1" 'select count(*) from brew.outbox')"
    expect "rows in outbox_shard" 64 "$(sql "$1" 'select count(*) from brew.outbox_shard')"
    expect "the application's tables in brew" "" \
        "$(sql "$1" "select tablename from pg_tables where schemaname = 'brew' and tablename not like 'outbox%'")"
}

cp -R "$(dirname "$0")/../../docs/outbox/orms/." "$WORK"

echo "== Django"
cd "$WORK/django"
sql "$BREW_TEST_POSTGRES" "create database ${PREFIX}_django"
DATABASE_URL=$(url_of "${PREFIX}_django")
export DATABASE_URL
brew_sql >ratings/migrations/0001_brew.sql
"$PYTHON" -m django migrate
"$PYTHON" -m django makemigrations --check --dry-run
"$PYTHON" -m django test --keepdb
check_outbox "$(url_of "test_${PREFIX}_django")"

echo "== TypeORM"
cd "$WORK/typeorm"
sql "$BREW_TEST_POSTGRES" "create database ${PREFIX}_typeorm"
sql "$BREW_TEST_POSTGRES" "create database test_${PREFIX}_typeorm"
DATABASE_URL=$(url_of "${PREFIX}_typeorm")
TEST_DATABASE_URL=$(url_of "test_${PREFIX}_typeorm")
export TEST_DATABASE_URL
brew_sql >brew.sql
npm install --no-audit --no-fund --ignore-scripts
npm test
expect "tables that the tests created in DATABASE_URL" "" \
    "$(sql "$DATABASE_URL" "select tablename from pg_tables where schemaname in ('brew', 'public')")"
npx typeorm -d dist/data-source.js migration:run >migration.log || { tail -n 40 migration.log >&2; exit 1; }
npx typeorm -d dist/data-source.js migration:generate --check Next
check_outbox "$TEST_DATABASE_URL"

echo "Both recipes passed."
