# shellcheck shell=bash
# The functions that the scripts of the operations matrix call. Each script runs in its cell's own folder, and site.rs
# exports the variables.
set -euo pipefail

url() { echo "postgres://$1@127.0.0.1:$PORT/$DB"; }
sql() { psql -XAtq -v ON_ERROR_STOP=1 "$(url admin)" -c "$1"; }

# Changes a variable for the rest of the cell.
assign() {
    export "$1=$2"
    echo "$1=$2" >>variables
}

as_role() { DATABASE_URL=$(url "$1")${URL_SCHEMA:+?schema=$URL_SCHEMA} "${@:2}"; }
as_owner() { as_role "$OWNER" "$@"; }
as_admin() { as_role admin "$@"; }

# Postgres refuses to run as root.
as_postgres() {
    if ((EUID == 0)); then setpriv --reuid nobody --regid nogroup --clear-groups "$@"; else "$@"; fi
}

# Usage: init_server FOLDER BINARIES PORT
init_server() {
    as_postgres "$2/initdb" -D "$1" -U admin -A trust -E UTF8 --locale C --data-checksums --no-sync
    cat >>"$1/postgresql.conf" <<END
port = $3
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
wal_level = logical
fsync = off
shared_buffers = 32MB
timezone = 'Pacific/Chatham'
END
}

# Usage: start_server FOLDER PORT [BINARIES]
start_server() { as_postgres "${3:-$OLD_BIN}/pg_ctl" start -D "$1" -l "$1.log" -o "-p $2"; }
stop_server() { as_postgres "$OLD_BIN/pg_ctl" stop -D "$1" -m "${2:-fast}"; }

create_roles() {
    DB=postgres sql 'create role publisher login replication; create role owner login in role publisher;
                     create role writer login; create role outsider login'
    DB=postgres sql 'create database shop owner owner'
}

create_table() {
    sql 'set role owner; create table app.events (id uuid primary key default gen_random_uuid(), key text, body jsonb,
                                                  sent_at timestamptz);
         grant insert on app.events to writer'
}

create_site() {
    init_server old "$OLD_BIN" "$PORT"
    start_server old "$PORT"
    create_roles
    sql 'revoke create on schema public from public; alter schema public owner to owner;
         create schema app authorization owner'
    create_table
}

# The application's own grants, as docs/operations/privileges.md gives them.
grant_writer() {
    sql "grant usage on schema app, $SCHEMA to writer, outsider; grant insert on $TABLE to writer"
    [[ -z $IS_BRIDGED ]] || return 0
    sql "set search_path = $SCHEMA; grant insert, select (id) on outbox to writer;
         grant usage on sequence outbox_id_seq to writer; grant execute on function outbox_append to writer;
         grant select (key, aggregate_id), insert, delete on outbox_timers to writer;
         grant execute on function outbox_schedule, outbox_cancel to writer"
    [[ -z $(sql "select to_regclass('$SCHEMA.processed_outbox_ids')") ]] ||
        sql "set search_path = $SCHEMA; grant select, insert on processed_outbox_ids to writer;
             grant execute on function inbox_accept, inbox_event_uuid to writer"
}

create_slot() { sql "select pg_create_logical_replication_slot('debezium', 'pgoutput')"; }

create_connector() {
    cat >connector.properties <<END
plugin.name=pgoutput
table.include.list=app.events
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
transforms=o
transforms.o.type=io.debezium.transforms.outbox.EventRouter
transforms.o.table.field.event.key=key
transforms.o.table.field.event.payload=body
transforms.o.route.by.field=key
transforms.o.route.topic.replacement=$TOPIC
END
    assign BREW__SOURCES__DEFAULT__DEBEZIUM "$PWD/connector.properties"
    sql 'create publication dbz_publication for all tables'
    create_slot
}

use_schema() {
    assign SCHEMA "$1"
    [[ $URL_SCHEMA == *\** ]] || assign URL_SCHEMA "$1"
}

today() { echo "$SCHEMA.outbox_$(date -u +%Y%m%d)"; }

# Restores a dump into a new database. The arguments go to pg_restore.
restore() {
    pg_dump -Fc -f full.dump "$(url admin)"
    sql 'create database restored owner owner'
    assign DB restored
    sql 'revoke create on schema public from public; alter schema public owner to owner'
    if [[ -n ${IS_CONNECTOR:-} && $* == *--role* ]]; then
        # Only a superuser may create this publication.
        sql 'create publication dbz_publication for all tables'
        set -- --no-publications "$@"
    fi
    pg_restore --exit-on-error -d "$(url admin)" "$@" full.dump
}

start_green() {
    init_server green "$NEW_BIN" "$OTHER_PORT"
    start_server green "$OTHER_PORT" "$NEW_BIN"
    PORT=$OTHER_PORT create_roles
    assign BLUE "$(url admin)"
    assign GREEN "$(PORT=$OTHER_PORT url admin)"
}

# Lets a publisher maintain the partitions as it will in a few days, and stores a row of that day.
add_partition() {
    local day publisher
    day=$(date -u -d '5 days' +%Y%m%d)
    if [[ ${BREW__UPKEEP__ENABLED:-} != false ]]; then
        BREW__UPKEEP__DAYS_AHEAD=5 BREW__UPKEEP__EVERY_MS=1000 outbox-publisher &
        publisher=$!
        until [[ $(sql "select relispartition from pg_class where oid = to_regclass('$SCHEMA.outbox_$day')") == t ]]; do
            sleep 0.1
        done
        kill "$publisher" && wait "$publisher"
    fi
    sql "insert into $SCHEMA.outbox (aggregate_id, topic, payload, created_at, published_at)
         values ('later', '$TOPIC', '0', '$day 12:00Z', now())"
}

await_subscriber() {
    local count="select count(*) from $SCHEMA.outbox"
    until [[ $(PORT=$OTHER_PORT sql "select bool_and(srsubstate = 'r') from pg_subscription_rel") == t &&
        $(PORT=$OTHER_PORT sql "$count") == $(sql "$count") ]]; do
        sleep 0.1
    done
}

start_pooler() {
    printf '"publisher" ""\n' >users.txt
    cat >pgbouncer.ini <<END
[databases]
* = host=127.0.0.1 port=$PORT
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $OTHER_PORT
unix_socket_dir =
auth_type = trust
auth_file = users.txt
pool_mode = transaction
ignore_startup_parameters = options
logfile = pgbouncer.log
pidfile = pgbouncer.pid
END
    as_postgres pgbouncer --daemon pgbouncer.ini
    until pg_isready --quiet --host 127.0.0.1 --port "$OTHER_PORT"; do sleep 0.1; done
    assign POOLER_PORT "$OTHER_PORT"
}

remove_site() {
    local file
    for file in */postmaster.pid; do
        [[ ! -e $file ]] || stop_server "$(dirname "$file")" immediate
    done
    [[ ! -e pgbouncer.pid ]] || kill "$(cat pgbouncer.pid)"
}
