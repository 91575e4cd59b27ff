"""Compares batches with single requests and with a hand-written consumer, in alternating rounds.

Each measurement has a new database and consumer group, so a filled topic serves all rounds.
Each ratio is the median of the ratios within a round. Brew has its default settings, apart from --batch.
"""

import os
import sys
from argparse import ArgumentParser
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from random import Random
from statistics import median
from time import sleep, time

from process_cpu import cpu_seconds, listener_of, parent_of

from harness.application import Application
from harness.installation import empty_folder, peak_mb, until
from harness.network import HOST
from harness.processes import Process

FOLDER = Path(__file__).resolve().parent
EVENTS = 100_000
KEYS = 10_000
EVENT_BYTES = 300
BATCH = 100
BAD_EVERY = 1000
# Together, these match the receiver's default concurrency.
WORKERS = 2
THREADS = 8
LATENCY_RATE = 200
LATENCY_EVENTS = 800
WARM_UP_EVENTS = 100
TIMEOUT_SECONDS = 300


@dataclass(frozen=True)
class Case:
    name: str
    # A key of rating_effects.EFFECTS.
    effect: str
    batch: int = BATCH
    events: int = EVENTS
    # A slow case stops after this time. Without it, the whole backlog must be applied.
    seconds: float | None = None
    has_bad_events: bool = False
    is_peer: bool = False

    def bad_keys(self) -> set[str]:
        numbers = range(BAD_EVERY, self.events + 1, BAD_EVERY)
        return {f"bad{number}" for number in numbers} if self.has_bad_events else set()


@dataclass
class Result:
    rate: float
    peak_mb: float


SINGLE = Case("single requests", "each", batch=0, seconds=5)
EACH = Case("batches, INSERT per event", "each", seconds=5)
ALL = Case("batches, one INSERT", "all")
PEER_EACH = Case("own consumer, INSERT per event", "each", seconds=5, is_peer=True)
PEER_ALL = Case("own consumer, one INSERT", "all", is_peer=True)
BAD_EACH = Case("bad events, INSERT per event", "each", events=30_000, has_bad_events=True)
BAD_ALL = Case("bad events, one INSERT", "all", events=30_000, has_bad_events=True)
SHARED_SINGLE = Case("shared rows, single requests", "shared", batch=0, seconds=4)
DEADLOCKS = Case("shared rows, deadlocking batches", "shared", seconds=20)
WHOLE_WAY = Case("outbox to effect, one INSERT", "all")
LARGE = Case("ten times the backlog, one INSERT", "all", events=10 * EVENTS)

# The cases of each round. `main` adds the measurements of memory and latency.
PARTS: dict[str, list[Case]] = {
    "profile": [ALL],
    "rates": [SINGLE, EACH, ALL],
    "peer": [EACH, ALL, PEER_EACH, PEER_ALL],
    "bad": [SINGLE, BAD_EACH, BAD_ALL],
    "deadlock": [SHARED_SINGLE, DEADLOCKS],
    "whole-way": [ALL, WHOLE_WAY],
    "memory": [ALL],
    "latency": [],
}
BASELINES = {
    EACH: [SINGLE, PEER_EACH],
    ALL: [SINGLE, PEER_ALL],
    BAD_EACH: [SINGLE],
    BAD_ALL: [SINGLE],
    DEADLOCKS: [SHARED_SINGLE],
    WHOLE_WAY: [SINGLE, ALL],
}


@contextmanager
def application(logs: Path) -> Iterator[Application]:
    """Drops the database afterwards, so that its autovacuum cannot slow a later measurement."""
    with Application(logs) as app:
        yield app
    app.on_server(f"drop database {app.name} with (force)")


def append(source: Application, first: int, last: int, id_sql: str = "n", is_bad_sql: str = "false") -> None:
    """A bad event has its own key and no `id`. The padding varies, so that it does not compress away."""
    source.sql(f"""
        insert into outbox (aggregate_id, topic, payload)
        select customer, '{source.name}',
               base || jsonb_build_object('note', rpad('', {EVENT_BYTES} - length(base::text), noise))
          from generate_series({first}, {last}) n,
               concat(case when {is_bad_sql} then 'bad' || n else 'c' || n % {KEYS} end) customer,
               encode(sha512(int4send(n)), 'hex') noise,
               jsonb_build_object(case when {is_bad_sql} then 'no' else 'id' end, ({id_sql})::text,
                                  'customer', customer, 'note', '') base""")


@cache
def filled_topic(logs: Path, events: int, has_bad_events: bool) -> str:
    is_bad_sql = f"n % {BAD_EVERY} = 0" if has_bad_events else "false"
    with application(logs) as source:
        for written in range(0, events, EVENTS):
            append(source, written + 1, min(written + EVENTS, events), is_bad_sql=is_bad_sql)
            source.run("outbox-publisher --exit-when-drained")
    return source.name


def start_consuming(app: Application, case: Case, topic: str) -> dict[str, Process]:
    app.sql("create table totals (id integer primary key, total integer)")
    if case.is_peer:
        peer = f"{sys.executable} {FOLDER}/rating_consumer.py {topic} {case.batch}"
        return {"consumer": app.start(peer, EFFECT=case.effect)}

    handler = app.start(
        f"""{sys.executable} -m gunicorn --chdir {FOLDER} --bind {HOST}:{app.port}
            --workers {WORKERS} --threads {THREADS} --graceful-timeout 0 rating_handler:app""",
        EFFECT=case.effect,
        THREADS=str(THREADS),
    )
    # SIGKILL would leave the workers running.
    app.callback(handler.stop)
    app.run(f"brewctl topics --topic {topic} --consumer {app.name}")
    until(
        f"the workers in {handler.log_file}",
        lambda: handler.log_file.read_text().count("worker is ready") >= WORKERS,
    )

    line = f"inbox-receiver --consumer {app.name} --topic {topic} --url {app.handler_url}"
    receiver = app.start(f"{line} --batch {case.batch}" if case.batch else line)
    app.callback(receiver.kill)
    return {"receiver": receiver, "handler": handler}


@cache
def kafka_pid() -> int:
    return listener_of(int(os.environ["BREW_TEST_KAFKA"].rpartition(":")[2]))


def poll(condition: Callable[[], object], interval: float, seconds: float = TIMEOUT_SECONDS) -> bool:
    """Unlike `until`, this keeps its interval, so that it notices a change promptly."""
    deadline = time() + seconds
    while not condition():
        if time() >= deadline:
            return False
        sleep(interval)
    return True


def inserts(app: Application) -> int:
    """Counts without a table scan, but includes inserts that have not committed."""
    return int(app.sql("select last_value * is_called::integer from ratings_seen_n_seq"))


def is_drained(app: Application, case: Case) -> bool:
    expected = case.events - len(case.bad_keys())
    if inserts(app) < expected or (case.has_bad_events and app.stored_offsets() < case.events):
        return False
    return bool(app.sql("select count(*) from ratings_seen") >= expected)


def check_effects(app: Application, case: Case) -> None:
    assert app.sql("select count(*) = count(distinct id::integer) from ratings_seen"), "duplicate effects"

    bad_keys = case.bad_keys()
    if bad_keys:
        until("only bad events to wait", lambda: app.waiting() == app.waiting("is_parked") == len(bad_keys))
    parked = set(app.sql("select array(select aggregate_id from inbox_waiting where is_parked)"))
    assert parked == bad_keys, f"wrongly parked or not parked: {parked ^ bad_keys}"


def observe(app: Application, case: Case, processes: dict[str, Process]) -> Result:
    """Times the whole way from now. Other cases start at the first insert, after the group has formed."""
    pids = {name: process.child.pid for name, process in processes.items()}
    pids |= {"Postgres": parent_of(app.database.info.backend_pid), "Kafka": kafka_pid()}
    if case != WHOLE_WAY:
        assert poll(lambda: inserts(app), 0.005, 60), f"no effect; see the logs of {app.name}"

    started = time()
    cpu_before = cpu_seconds(pids)
    has_finished = poll(lambda: is_drained(app, case), 0.1, case.seconds or TIMEOUT_SECONDS)
    assert has_finished or case.seconds, f"the backlog remains; see the logs of {app.name}"
    cpu_after = cpu_seconds(pids)
    ended = time()
    applied = app.sql("select count(*) from ratings_seen")
    if has_finished:
        ended = app.sql("select date_part('epoch', max(at)) from ratings_seen")

    result = Result(
        applied / (ended - started), peak_mb(processes["consumer" if case.is_peer else "receiver"])
    )
    costs = [f"{name} {1e6 * (cpu_after[name] - cpu_before[name]) / max(applied, 1):.1f}" for name in pids]
    # Rows of one transaction share their xmin.
    commits = app.sql("select greatest(1, count(distinct xmin::text::bigint)) from ratings_seen")
    print(
        f"  {case.name:34} {result.rate:6.0f}/s {result.peak_mb:3.0f} MB {applied / commits:3.0f} per commit;",
        f"CPU µs per event: {', '.join(costs)}",
    )
    if case == DEADLOCKS:
        half = (ended - started) / 2
        late = app.sql(f"""select count(*) from ratings_seen
                            where date_part('epoch', at) between {ended - half} and {ended}""")
        deadlocks = app.sql(f"select deadlocks from pg_stat_database where datname = '{app.name}'")
        print(f"    {deadlocks} deadlocks, {late / half:.0f}/s in the second half")

    check_effects(app, case)
    return result


def measure_backlog(logs: Path, case: Case) -> Result:
    topic = filled_topic(logs, case.events, case.has_bad_events)
    with application(logs) as app:
        return observe(app, case, start_consuming(app, case, topic))


def measure_whole_way(logs: Path) -> Result:
    with application(logs) as source, application(logs) as app:
        processes = start_consuming(app, WHOLE_WAY, source.name)
        append(source, 1, WHOLE_WAY.events)
        until("the receiver's partitions", lambda: any(app.assignments()))

        processes["publisher"] = source.start("outbox-publisher")
        return observe(app, WHOLE_WAY, processes)


def measure_latency_ms(logs: Path, case: Case) -> float:
    """The median time from the writer's insert, which commits at once, to the handler's insert."""
    with application(logs) as source, application(logs) as app:
        source.start("outbox-publisher")
        start_consuming(app, case, source.name)
        append(source, 1, WARM_UP_EVENTS)
        app.await_applied(WARM_UP_EVENTS)
        app.sql("truncate ratings_seen")

        # Even intervals could fall into step with the publisher's polls. All runs have the same arrivals.
        arrivals = Random(0)
        due = time()
        for number in range(LATENCY_EVENTS):
            due += arrivals.expovariate(LATENCY_RATE)
            sleep(max(0, due - time()))
            append(source, number, number, id_sql="extract(epoch from clock_timestamp())")
        app.await_applied(LATENCY_EVENTS)

        middle = "percentile_cont(0.5) within group (order by extract(epoch from at) - id::numeric)"
        latency = 1000 * float(app.sql(f"select {middle} from ratings_seen"))
    print(f"  {case.name:34} {latency:6.2f} ms from commit to effect")
    return latency


def spread(values: list[float], digits: int = 2) -> str:
    return f"{median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def report_rates(results: dict[Case, list[Result]]) -> None:
    peaks = {case: max(result.peak_mb for result in rounds) for case, rounds in results.items()}
    for case, rounds in results.items():
        rates = [result.rate for result in rounds]
        print(f"{case.name}: {spread(rates, 0)} events/s, peak memory {peaks[case]:.0f} MB")
        for baseline in BASELINES.get(case, []):
            if baseline in results:
                ratios = [rate / other.rate for rate, other in zip(rates, results[baseline], strict=True)]
                print(f"  {spread(ratios)} times the rate of: {baseline.name}")
        if case == LARGE:
            print(f"  {peaks[LARGE] / peaks[ALL]:.2f} times the memory of: {ALL.name}")


def report_latencies(singles: list[float], batches: list[float]) -> None:
    added = [batch - single for batch, single in zip(batches, singles, strict=True)]
    ratios = [batch / single for batch, single in zip(batches, singles, strict=True)]
    print(f"latency at {LATENCY_RATE} events/s: single {spread(singles)} ms, batches {spread(batches)} ms")
    print(f"  batches add {spread(added)} ms, and take {spread(ratios)} times as long")


def main() -> None:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("logs", help="the folder for the logs, which is emptied first")
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS), help="default: all")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3; the large backlog runs once")
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")

    logs = empty_folder(arguments.logs)
    cases = list(dict.fromkeys(case for part in arguments.parts for case in PARTS[part]))
    results: dict[Case, list[Result]] = defaultdict(list)
    latencies: dict[Case, list[float]] = defaultdict(list)

    for number in range(arguments.rounds):
        print(f"round {number + 1}")
        direction = -1 if number % 2 else 1
        for case in cases[::direction]:
            results[case].append(
                measure_whole_way(logs) if case == WHOLE_WAY else measure_backlog(logs, case)
            )
        if "latency" in arguments.parts:
            for case in [SINGLE, EACH][::direction]:
                latencies[case].append(measure_latency_ms(logs, case))
    if "memory" in arguments.parts:
        results[LARGE].append(measure_backlog(logs, LARGE))

    print("\nmedians and ranges of the rounds")
    report_rates(results)
    if latencies:
        report_latencies(latencies[SINGLE], latencies[EACH])


if __name__ == "__main__":
    main()
