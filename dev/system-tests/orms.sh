#!/usr/bin/env bash
# Tests the Django, Alembic and TypeORM recipes of docs/outbox/orms.md. Needs psql, npm and these variables:
#   BREW_TEST_POSTGRES  a superuser's URL on a temporary server; a role named brew also tests the pinned search_path
#   BREW_BIN            the folder with brew and outbox-publisher
#   PYTHON              a Python with Django, Alembic, psycopg and pytest
set -euo pipefail
: "${BREW_TEST_POSTGRES:?}" "${BREW_BIN:?}" "${PYTHON:?}"
# The projects run in another folder. Resolving symbolic links would take Python out of its virtual environment.
[[ $BREW_BIN == /* ]] || BREW_BIN=$PWD/$BREW_BIN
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
    for name in {,test_}"$PREFIX"_{django,alembic,typeorm}; do
        sql "$BREW_TEST_POSTGRES" "drop database if exists $name with (force)"
    done
}
trap clean_up EXIT

url_of() { echo "${BREW_TEST_POSTGRES%/*}/$1"; }

# Enters a project's folder, and creates its two empty databases.
start_project() {
    echo "== $1"
    cd "$WORK/$1"
    sql "$BREW_TEST_POSTGRES" "create database ${PREFIX}_$1"
    sql "$BREW_TEST_POSTGRES" "create database test_${PREFIX}_$1"
    DATABASE_URL=$(url_of "${PREFIX}_$1")
    TEST_DATABASE_URL=$(url_of "test_${PREFIX}_$1")
    export DATABASE_URL TEST_DATABASE_URL
}

install_brew() { brewctl migrate --url "$DATABASE_URL?schema=brew" --inbox; }

# Usage: expect WHAT EXPECTED ACTUAL
expect() {
    [[ $3 == "$2" ]] || { echo "$1: expected '$2', got '$3'" >&2; exit 1; }
}

# Checks both databases after a project's tests, which commit one event.
check_databases() {
    local tables="select tablename from pg_tables where schemaname"
    expect "tables that the tests created in DATABASE_URL" "" "$(sql "$DATABASE_URL" "$tables in ('brew', 'public')")"
    expect "committed events" 1 "$(sql "$TEST_DATABASE_URL" 'select count(*) from brew.outbox')"
    expect "rows in outbox_shard" 64 "$(sql "$TEST_DATABASE_URL" 'select count(*) from brew.outbox_shard')"
    expect "the application's tables in brew" "" \
        "$(sql "$TEST_DATABASE_URL" "$tables = 'brew' and tablename ~ 'rating|^migrations|django|alembic'")"
}

cp -R "$(dirname "$0")/../../docs/outbox/orms/." "$WORK"
mkdir "$WORK/bin"
ln -s "$BREW_BIN/brew" "$WORK/bin/brewctl"
ln -s "$BREW_BIN/outbox-publisher" "$WORK/bin"
PATH=$WORK/bin:$PATH

start_project django
sql "$BREW_TEST_POSTGRES" "drop database test_${PREFIX}_django" # Django creates its own.
"$PYTHON" -m django test --noinput --parallel 2
"$PYTHON" -m django test --keepdb
check_databases
install_brew
"$PYTHON" -m django migrate
"$PYTHON" -m django makemigrations --check --dry-run

start_project alembic
"$PYTHON" -m pytest --quiet
check_databases
install_brew
"$PYTHON" -m alembic upgrade head
"$PYTHON" -m alembic check
# With include_schemas, only the filter protects Brew's tables.
sed -i.bak 's/, include_name=include_name//' migrations/env.py
"$PYTHON" -m alembic revision --autogenerate --rev-id unfiltered --message plan
expect "planned drops of brew.outbox without the filter" 1 \
    "$(grep -c "drop_table('outbox', schema='brew'" migrations/versions/unfiltered_plan.py)"
rm migrations/versions/unfiltered_plan.py
# Alembic's default needs no filter.
sed -i.bak 's/, include_schemas=True//' migrations/env.py
"$PYTHON" -m alembic check

start_project typeorm
npm install --no-audit --no-fund --ignore-scripts
npm test
check_databases
install_brew
npx typeorm -d dist/data-source.js migration:run >migration.log || { tail -n 40 migration.log >&2; exit 1; }
npx typeorm -d dist/data-source.js migration:generate --check Next

echo "All recipes passed."
