"""Compares the console's check for skipped events with a batching Python consumer of the same topic.

Usage: bench_watch.py LOGS
"""

import sys
from pathlib import Path
from time import monotonic

from harness.application import Application
from harness.installation import empty_folder, peak_mb, until
from harness.watching import watch

EVENTS = 200_000
ROUNDS = 5
BATCH = 500
HISTORY_FACTOR = 10
CONSUMER = f"{sys.executable} {Path(__file__).resolve().with_name('rating_consumer.py')}"


def publish(app: Application, events: int) -> None:
    app.append(1, events, keys=10_000)
    app.run("outbox-publisher --exit-when-drained")


def consume(app: Application, events: int) -> float:
    """Returns the events per second, from the first effect to the last."""
    consumer = app.start(f"{CONSUMER} {app.name} {BATCH}", EFFECT="all")
    app.await_applied(events, 1200)
    rate = float(app.sql("select count(*) / extract(epoch from max(at) - min(at)) from ratings_seen"))
    app.sql("truncate ratings_seen")
    until("the last commit", lambda: app.committed_offsets() == app.sql("select count(*) from processed_outbox_ids"))
    consumer.kill()
    return rate


def check(app: Application, total: int) -> str:
    """Lets a new console compare the newest EVENTS records. The time starts when it has noted the group's offsets."""
    app.sql(f"update inbox_cursors set next_offset = greatest(0, next_offset - {EVENTS // 6})")
    first = app.sql("select sum(next_offset) from inbox_cursors")
    console = app.start_console()
    is_comparing = "select from pg_stat_activity where datname = current_database() and query ~ 'as id .number'"
    until("the first comparison", lambda: app.database.execute(f"{is_comparing} and pid <> pg_backend_pid()").rowcount)

    started = monotonic()
    while app.sql("select sum(next_offset) from inbox_cursors") < total:
        assert monotonic() < started + 300
        app.sql("select pg_sleep(0.02)")
    rate = float(total - first) / (monotonic() - started)

    assert app.sql("select count(*) from inbox_missing") == 0
    result = f"checker {rate:.0f}/s in {peak_mb(console):.0f} MB"
    console.stop()
    return result


def fill(app: Application, events: int) -> None:
    publish(app, events)
    print(f"{events} ids: consumer {consume(app, events):.0f}/s")
    watch(app)


logs = empty_folder(sys.argv[1])
with Application(logs / "young") as young, Application(logs / "old") as old:
    fill(young, EVENTS)
    fill(old, HISTORY_FACTOR * EVENTS)
    # Otherwise, autovacuum and a checkpoint would run beside the first rounds.
    for statement in ("vacuum analyze", "checkpoint"):
        young.sql(statement)
        old.sql(statement)

    for _ in range(ROUNDS):
        print(f"{EVENTS} ids: {check(young, EVENTS)}")
        print(f"{HISTORY_FACTOR * EVENTS} ids: {check(old, HISTORY_FACTOR * EVENTS)}")
