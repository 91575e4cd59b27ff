#!/usr/bin/env bash
# Starts the Compose stack, kills its containers under load, verifies the result and removes the stack: `make test-stack`.
#
# STACK_BUILD=no uses the existing brew/*:dev images. STACK_OUTAGE_S is the Kafka outage in seconds (default 60).
# With the argument `order`, the script only takes one order through the stack: `make test-stack-order`.
# STACK_JAEGER=no then leaves Jaeger out.
# With `overload`, it offers six publishers more orders than the machine can take: `make test-stack-overload`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=deploy/crashes.sh
source deploy/crashes.sh

RATE=${BREW_LOAD_RATE:-$(sed -n 's/^BREW_LOAD_RATE=//p' .env)}
OUTAGE_S=${STACK_OUTAGE_S:-60}
# From before the first kill until after Kafka is back.
LOAD_S=$((OUTAGE_S + 80))
read -ra SERVICES <<<"$(docker compose config --services | grep -Fx "$(ls services)" | sort | xargs)"
# A project of its own, beside one that may run.
export COMPOSE_PROJECT_NAME=brew-stack-test
for port in CONSOLE ORDER INVENTORY PAYMENT GATEWAY POSTGRES KAFKA JAEGER OTLP; do
    # Any that is free.
    export "BREW_${port}_PORT=0"
done

WORK=$(mktemp -d)
began=$SECONDS
say() { printf '%s  %4d s  %s\n' "$(date +%T)" $((SECONDS - began)) "$*"; }
die() {
    say "FAIL: $*"
    dc logs --no-color --tail 60 "${SERVICES[@]}" console >&2 || true
    exit 1
}
dc() { docker compose --progress quiet "$@"; }
brew() { dc run --rm --no-TTY brew "$@"; }
ids() { dc ps --all --quiet | sort; }
end() {
    local status=$?
    [ "$status" = 0 ] || crashes | sed 's/^/FAIL: /' >&2 || true
    kill "$WATCHER" "${LOADING:-}" 2>/dev/null || true
    dc --profile '*' down --volumes --timeout 20 >/dev/null 2>&1 || true
    rm -rf "$WORK"
}
watch_for_crashes
trap end EXIT

# Usage: expect_status STATUS PATH [CURL ARGUMENTS]. Calls the console and saves the response body in $WORK/body.
expect_status() {
    local expected=$1 path=$2 status
    status=$(curl --silent --show-error --noproxy '*' --max-time 120 --output "$WORK/body" --write-out '%{http_code}' \
        "${@:3}" "http://$(dc port console 8088)$path") || die "the console did not respond to $path"
    [ "$status" = "$expected" ] || { cat "$WORK/body"; die "$path returned $status instead of $expected"; }
}

check_console() {
    local step count
    expect_status 200 /api/v1/outboxes
    expect_status 201 /api/v1/orders --header 'Content-Type: application/json' --header 'Idempotency-Key: stack-test-console-order' \
        --data '{"customer":"me","lines":[{"sku":"latte","quantity":1}]}'
    for step in place crash publish consume; do
        expect_status 303 "/lab/$step" --data ''
    done
    expect_status 200 /lab
    for count in 'id="records">25<' 'id="effects">20<'; do
        grep --quiet "$count" "$WORK/body" || { cat "$WORK/body"; die "the crash lab does not show $count"; }
    done
}

orders_sql() { dc exec --no-TTY postgres psql --username brew --no-align --tuples-only order_service --command "$1"; }

# Usage: check_slowest_order AFTER_ID
# The documented bound is five seconds, or the work of 1,000 orders. A starved machine may take twice that, plus ten.
check_slowest_order() {
    orders_sql "
        select count(*) / extract(epoch from max(at) - min(created_at)), extract(epoch from max(at - created_at))
          from orders join order_history on order_id = id
         where id > $1 and to_status in ('completed', 'cancelled')" |
        awk -F '|' '{ rate = $1 + 0; slowest = $2 + 0 }
        END {
            if (!rate) exit 1
            bound = 1000 / rate > 5 ? 1000 / rate : 5
            printf "the slowest order took %.1f s, and the bound is %.1f s at %d orders a second\n", slowest, bound, rate
            exit slowest > 2 * bound + 10
        }'
}

# Usage: overload LOAD_OPTION...
overload() {
    local after_id
    after_id=$(orders_sql 'select coalesce(max(id), 0) from orders')

    python3 deploy/peak_memory.py docker compose --progress quiet run --rm --no-TTY load \
        load --no-retry --rate "${STACK_OVERLOAD_RATE:-1000}" "$@" | tee "$WORK/load" ||
        die "the stack did not withstand the load"
    grep --quiet 'rejected[^0-9]*[1-9]' "$WORK/load" || die "the shop refused no order; raise STACK_OVERLOAD_RATE"
    check_slowest_order "$after_id" || die "backpressure did not bound the orders' latency"
}

build=(--build)
[ "${STACK_BUILD:-yes}" != no ] || build=(--no-build)

if [ "${1:-}" = order ]; then
    if [ "${STACK_JAEGER:-yes}" = no ]; then
        echo 'services: { jaeger: { profiles: [unused] } }' >"$WORK/no-jaeger.yaml"
        export COMPOSE_FILE=docker-compose.yml:$WORK/no-jaeger.yaml
    fi
    dc up "${build[@]}" --wait || die "the stack failed to start"
    expect_status 201 /api/v1/orders --header 'Content-Type: application/json' --header 'Idempotency-Key: stack-test-one-order' \
        --data '{"customer":"me","lines":[{"sku":"latte","quantity":1}]}'
    brew verify --wait 60s || die "brew verify failed"
    expect_status 200 /api/v1/orders/order-1
    grep --quiet '"status":"completed"' "$WORK/body" || { cat "$WORK/body"; die "the order was not completed"; }
    stop_if_crashed
    say "PASS: one order went through the stack"
    exit
fi

if [ "${1:-}" = overload ]; then
    dc up "${build[@]}" --wait --scale outbox-publisher=6 || die "the stack failed to start"
    overload --mix 1 --duration "${STACK_OVERLOAD_DURATION:-10m}"
    # This outlasts the minute after which the shop would mistake a rush for an outage.
    overload --rush --duration 90s
    stop_if_crashed
    say "PASS: nothing crashed, and no event was lost or applied twice"
    exit
fi

# A broker that takes its time: who needs it waits, and nothing gives up.
cat >"$WORK/slow.yaml" <<'END'
services:
  kafka:
    entrypoint: [bash, -c, "sleep 45 && exec /etc/kafka/docker/run"]
END

dc --file docker-compose.yml --file "$WORK/slow.yaml" up "${build[@]}" --wait ||
    die "the stack failed to start with Kafka delayed"
say "the stack started with Kafka delayed by 45 s"
stop_if_crashed
dc --profile '*' down --volumes --timeout 20
dc up --no-build --wait || die "the stack failed to start"
say "the stack started with empty volumes"
before=$(ids)
dc up --no-build --wait || die "a second \`up --wait\` failed"
[ "$before" = "$(ids)" ] || die "a second \`up\` recreated a container"
say "a second \`up --wait\` changed nothing"
dc up --no-build --wait --scale outbox-publisher=3
[ "$(dc ps --quiet outbox-publisher | wc -l)" -eq 3 ] || die "expected three running publishers"
say "scaled to three publishers"
brew demo >"$WORK/demo" || { cat "$WORK/demo"; die "brew demo failed"; }
tail -n 1 "$WORK/demo"
check_console
say "the console placed an order, and its crash lab shows 25 records and 20 effects"
dc run --rm --no-TTY load >"$WORK/load" || { cat "$WORK/load"; die "the default load failed"; }
stop_if_crashed
say "the default load passed"

say "placing $RATE orders per second"
orders_before=$(brew lab db-count)
brew load --rate "$RATE" --duration "${LOAD_S}s" --no-verify --json >"$WORK/load" 2>"$WORK/errors" &
LOADING=$!
until [ "$(brew lab db-count)" -gt "$orders_before" ]; do
    kill -0 "$LOADING" 2>/dev/null || { cat "$WORK/errors"; die "brew load exited early"; }
done
for service in "${SERVICES[@]}" jaeger postgres; do
    stop_if_crashed
    dc kill --signal SIGKILL "$service"
    dc up --no-build --no-recreate --wait --scale outbox-publisher=3 || die "$service did not recover after SIGKILL"
    say "$service recovered after SIGKILL"
done
dc stop kafka
sleep "$OUTAGE_S"
dc start kafka
# `up --wait` would give up on those that say, rightly, that they are not ready.
deadline=$((SECONDS + 120))
while grep --quiet --invert-match ' healthy$' <<<"$(dc ps --format '{{.Name}} {{.Health}}')"; do
    [ $SECONDS -lt $deadline ] || { dc ps; die "some services are still unhealthy after the Kafka outage"; }
    sleep 1
done
say "the stack recovered from a Kafka outage of $OUTAGE_S s"
wait "$LOADING" || say "some calls failed while order-service was down"
cat "$WORK/load"
grep --quiet '"accepted": [1-9]' "$WORK/load" || { cat "$WORK/errors"; die "no order was accepted"; }
deadline=$((SECONDS + 180))
until brew verify >"$WORK/verify" 2>&1; do
    [ $SECONDS -lt $deadline ] || { cat "$WORK/verify"; die "brew verify failed"; }
    sleep 3
done
tail -n 1 "$WORK/verify"
dc ps --quiet | xargs docker stats --no-stream --format '{{.Name}} {{.MemUsage}}'

stop_if_crashed
dc --profile '*' down --volumes --timeout 20
left=$(docker ps --all --quiet --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME"
    docker volume ls --quiet --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME")
[ -z "$left" ] || die "containers or volumes were not removed: $left"
say "PASS: no event was lost or applied twice, and the stack was removed"
