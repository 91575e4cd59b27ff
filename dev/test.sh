#!/usr/bin/env bash
# Builds and runs the Rust tests. The Makefile calls it.
#
#   test.sh quick           all tests that slow_tests.txt does not list
#   test.sh slow [COMMIT]   the listed tests, or only those that guard the files changed since COMMIT
#   test.sh named TEXT      the tests whose names contain TEXT, on the warm servers
#   test.sh mistakes [RE]   the suite `mistakes`, or its tests whose names match RE
#   test.sh up              only starts the warm servers
#   test.sh guards COMMIT   only prints the patterns of `test.sh slow COMMIT`
#
# Each worker has its own Postgres and Kafka, and runs one test at a time on them. Threads of one test binary cannot do
# that: the shop's names are fixed, and an open transaction delays every relay on its server.
set -euo pipefail
unset CDPATH

CARGO=${CARGO:-cargo}
ROOT=$(cd "$(dirname "$0")/.." && pwd)
SELF=$ROOT/dev/test.sh
QUICK_LIMIT_S=180
SLOW_LIMIT_S=600
JAEGER_TEST=trace::each_order_is_one_trace_in_jaeger
export BREW_TEST_CHEAP_LOGIN=1

die() {
    echo "$*" >&2
    exit 1
}

# shellcheck source=dev/test_selection.sh
source "$ROOT/dev/test_selection.sh"

# Usage: run_with_timeout SECONDS COMMAND...
# macOS has no `timeout`. Job control gives each job a process group, so a kill also reaches the job's children.
run_with_timeout() (
    set -m
    "${@:2}" &
    local command=$!
    (sleep "$1" && echo "timed out after $1 s" && kill -KILL -- "-$command") &
    local watchdog=$!
    set +m
    trap 'kill -KILL -- "-$command" "-$watchdog"' INT TERM

    local status=0
    wait "$command" || status=$?
    kill -KILL -- "-$watchdog" 2>/dev/null || true
    return "$status"
)

work() {
    local folder binary test log result
    local number=0
    # With RUST_BACKTRACE set, every expected error of a program would resolve its symbols. Panics keep their backtraces.
    export RUST_LIB_BACKTRACE=${RUST_LIB_BACKTRACE:-0}
    # No test needs a public certificate authority, and loading all in every process takes a tenth of the CPU time.
    local authorities=/etc/ssl/certs/ca-certificates.crt
    if [[ -r $authorities ]]; then
        export SSL_CERT_FILE=$RESULTS/authority-$$.pem
        sed '/END CERTIFICATE/q' "$authorities" >"$SSL_CERT_FILE"
    fi

    while IFS=$'\t' read -r folder binary test; do
        number=$((number + 1))
        # Only one worker can create the folder.
        mkdir "$RESULTS/$number" 2>/dev/null || continue
        log=$RESULTS/$number/log
        SECONDS=0
        result=FAILED
        if (cd "$folder" && run_with_timeout "$LIMIT_S" "$binary" --exact "${test#* }" --show-output) </dev/null >"$log" 2>&1 &&
            grep -q '^test result: ok. 1 passed' "$log"; then
            result=ok
            grep -o 'test not run: .*' "$log" && result=skipped
        else
            cat "$log"
        fi
        printf '%-7s %3d s  %s\n' "$result" "$SECONDS" "$test" | tee -a "$RESULTS/summary"
    done <"$RESULTS/tests"
}

# The first worker runs inside `brew local run`. The others inherit its Jaeger, if it has one.
start_workers() {
    local worker
    for ((worker = 2; worker <= $1; worker++)); do
        "$BREW" local run --profile "test-$worker" --fast -- "$SELF" work &
    done
    work
    wait
}

has_own_servers() {
    [[ -n ${DATABASE_URL:-}${KAFKA_BROKERS:-} ]]
}

needs_jaeger() {
    grep -qF "$JAEGER_TEST" "$RESULTS/tests"
}

# Prints the most workers that may run. Each needs about 1 GB of memory, and Docker's virtual machine may have little.
max_workers() {
    local bytes=
    if [[ ${BREW_POSTGRES:-compose} == compose || ${BREW_KAFKA:-compose} == compose ]]; then
        bytes=$(run_with_timeout 10 docker info --format '{{.MemTotal}}' 2>/dev/null </dev/null) || true
    fi
    [[ $bytes =~ ^[1-9][0-9]*$ ]] || bytes=4000000000

    local workers=$((bytes / 1000000000))
    echo $((workers < 1 ? 1 : workers < 4 ? workers : 4))
}

# Usage: run_on_temporary_servers WORKERS
run_on_temporary_servers() {
    local most
    most=$(max_workers)
    local workers=${BREW_TEST_WORKERS:-$(($1 < most ? $1 : most))}
    # The workers cannot share the servers that these variables name.
    if has_own_servers; then workers=1; fi
    local options=(--profile test --fast)
    if needs_jaeger; then options+=(--jaeger); fi

    "$BREW" local run "${options[@]}" -- "$SELF" workers "$workers"
}

# dev/testkit finds these servers by the profile's name. It empties them, so they must never be taken for the user's own.
start_warm_servers() {
    env -u DATABASE_URL -u KAFKA_BROKERS -u BREW_KAFKA_PORT "$BREW" local up --profile test-warm --fast "$@"
}

build_programs() {
    "$CARGO" build --workspace --bins --example library "$@"
}

report() {
    grep '^FAILED' "$RESULTS/summary" || true
    # A test without a result has lost its worker, and counts as failed.
    awk -v listed="$(wc -l <"$RESULTS/tests")" '{ count[$1]++ } END {
        failed = listed - count["ok"] - count["skipped"]
        printf "%d passed, %d failed, %d skipped\n", count["ok"], failed, count["skipped"]
        exit (failed != 0 || count["FAILED"] || listed == 0)
    }' "$RESULTS/summary"
}

# Usage: prepare MODE
prepare() {
    cd "$ROOT"
    # macOS allows only 256 open files by default.
    [[ $(ulimit -n) != 256 ]] || ulimit -Sn 4096
    CORES=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)

    local target=${CARGO_TARGET_DIR:-target}
    mkdir -p "$target"
    target=$(cd "$target" && pwd)
    export BREW=$target/debug/brew
    export RESULTS=$target/test-results/$1
    rm -rf "$RESULTS"
    mkdir -p "$RESULTS"
    touch "$RESULTS/summary"
}

list_all() {
    build_programs --tests
    list_tests --workspace --tests >"$RESULTS/all"
    check_slow_list
}

run_quick() {
    list_all
    with_patterns unlisted "$(slow_patterns)" <"$RESULTS/all" | interleave >"$RESULTS/tests"

    # A core is idle while the first servers start.
    "$CARGO" test --workspace --doc >"$RESULTS/doctests" 2>&1 &
    local doctests=$!
    LIMIT_S=$QUICK_LIMIT_S run_on_temporary_servers $((CORES + 1))
    wait $doctests || die "$(cat "$RESULTS/doctests")"
    report
}

run_slow() {
    local patterns
    patterns=$(if [[ -n $1 ]]; then guards_since "$1"; else slow_patterns; fi)
    if [[ -z $patterns ]]; then
        echo "No slow test guards the files that have changed since $1."
        return
    fi
    if (($(wc -l <<<"$patterns") > ${BREW_SLOW_SAMPLE:-1000})); then
        echo "Running $BREW_SLOW_SAMPLE of the selected lines of slow_tests.txt. For all, run: make test-slow SINCE=$1"
        patterns=$(sort --random-sort --random-source=<(sha512sum <<<"${BREW_FAULT_SEED:-}") <<<"$patterns" |
            sed -n "1,${BREW_SLOW_SAMPLE}p")
    fi

    list_all
    with_patterns listed "$patterns" <"$RESULTS/all" >"$RESULTS/tests"
    # More workers than cores starve the slow tests' own brokers.
    LIMIT_S=$SLOW_LIMIT_S run_on_temporary_servers "$CORES"
    report
}

run_mistakes() {
    build_programs
    local selected=$RESULTS/selected
    list_tests --workspace --test mistakes | PATTERN=$1 awk '$NF ~ ENVIRON["PATTERN"]' >"$selected"

    # One shop under this traffic needs most of a core, and the cases check how long an order takes.
    # This case needs up to 1.4 cores, because it splits nearly every batch. It therefore runs alone.
    local heaviest=row_lock_in_inventory
    if grep $heaviest "$selected" >"$RESULTS/tests"; then
        LIMIT_S=$SLOW_LIMIT_S run_on_temporary_servers 1
    fi
    if grep -v $heaviest "$selected" >>"$RESULTS/tests"; then
        LIMIT_S=$SLOW_LIMIT_S run_on_temporary_servers "$CORES"
    fi
    report
}

run_named() {
    local package
    # install/Cargo.toml explains this package.
    local selection=(--package brewctl)
    local needs_programs=
    for package in $(packages_with "$1"); do
        selection+=(--package "$package")
        # A library's tests use `brew` only to start servers, which an older build can do too.
        [[ $package != cli && ! -d services/$package ]] || needs_programs=yes
    done
    ((${#selection[@]} > 2)) || die "no test's name contains $1"

    if [[ -n $needs_programs || ! -x $BREW ]]; then build_programs; fi
    "$CARGO" build "${selection[@]}" --tests
    list_tests "${selection[@]}" --tests | TEXT=$1 awk 'index($NF, ENVIRON["TEXT"])' >"$RESULTS/tests"
    [[ -s $RESULTS/tests ]] || die "no test's name contains $1"

    export LIMIT_S=$SLOW_LIMIT_S
    if has_own_servers; then
        run_on_temporary_servers 1
    else
        start_warm_servers
        # Without Jaeger, its test reports that it is skipped.
        if needs_jaeger; then start_warm_servers --jaeger || true; fi
        work
    fi
    report
}

case ${1:-} in
quick | slow | mistakes | named)
    prepare "$1"
    "run_$1" "${2:-}"
    ;;
up)
    prepare "$1"
    start_warm_servers
    ;;
max-workers) max_workers ;;
guards) guards_since "$2" ;;
list) list_binary "$2" ;;
workers) start_workers "$2" ;;
work) work ;;
*) die "usage: test.sh quick | slow [COMMIT] | mistakes [RE] | named TEXT | up | guards COMMIT" ;;
esac
