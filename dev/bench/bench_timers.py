"""Measures timers beside a thousand and a million waiting ones, and the cost of idle outboxes.

Usage: bench_timers.py LOGS
"""

import sys
from pathlib import Path
from time import sleep

from harness.application import Application
from harness.installation import admin_page, empty_folder, until
from harness.processes import Process

LOGS = empty_folder(sys.argv[1])
DUE = 2000
SECONDS = 10
TENANTS = 50
# The first slow round also creates partitions. The measurement spans three later rounds and every drift check.
SETTLE_SECONDS = 30
IDLE_SECONDS = 75


def cpu_seconds(app: Application, publisher: Process) -> dict[Path, float]:
    """The CPU time of each thread of the publisher, and of each of its Postgres backends."""
    others = "datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()"
    pids = [publisher.child.pid, *app.sql(f"select array(select pid from pg_stat_activity where {others})")]
    files = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return {file: int(file.read_text().split()[0]) / 1e9 for file in files}


def cpu_during(seconds: float, app: Application, publisher: Process) -> float:
    before = cpu_seconds(app, publisher)
    sleep(seconds)
    return sum(used - before.get(file, 0) for file, used in cpu_seconds(app, publisher).items())


def start_publisher(app: Application) -> Process:
    publisher = app.start("outbox-publisher")
    until("the publisher", lambda: admin_page(publisher, "/readyz").startswith("200"))
    return publisher


def measure(waiting: int) -> float:
    with Application(LOGS) as app:
        app.sql(f"""insert into outbox_timers (key, due_at, aggregate_id, topic, payload)
                    select md5(n::text), now() + (1 + random()) * interval '1 day', n, '{app.name}', '0'
                      from generate_series(1, {waiting}) n""")
        app.sql("checkpoint")
        publisher = start_publisher(app)
        app.sql(f"""select outbox_schedule(md5('due' || n), due, (n % 500 * 1999)::text, '{app.name}', to_jsonb(due))
                      from generate_series(1, {DUE}) n,
                           lateral (select now() + (2 + n * {SECONDS / DUE}) * interval '1 second' as due) times""")
        cost = cpu_during(SECONDS + 3, app, publisher) / DUE
        assert app.sql("select count(published_at) from outbox") == DUE
        late = "extract(epoch from published_at - (payload #>> '{}')::timestamptz) * 1000"
        median, p99 = app.sql(
            f"select percentile_cont(array[0.5, 0.99]) within group (order by {late}) from outbox"
        )
        print(
            f"{waiting} waiting: in Kafka after {median:.0f} ms (p99 {p99:.0f} ms), {cost * 1e6:.0f} µs of CPU each"
        )
        return cost


# The first run warms the broker.
costs = [measure(waiting) for waiting in (1000, 1_000_000, 1000)]
print(f"cost with a million, relative to a thousand: {costs[1] / costs[2]:.2f}")

with Application(LOGS) as tenants:
    tenants.environment["DATABASE_URL"] += "?schema=tenant_*"
    tenants.sql("".join(f"create schema tenant_{number};" for number in range(TENANTS)))
    tenants.run("outbox-publisher migrate")
    for number in range(0, TENANTS, 2):
        tenants.sql(f"select tenant_{number}.outbox_schedule('k', now() + interval '1 day', 'a', 't', '0')")
    idle = start_publisher(tenants)
    sleep(SETTLE_SECONDS)
    share = cpu_during(IDLE_SECONDS, tenants, idle) / IDLE_SECONDS
    print(f"{TENANTS} idle outboxes, half with a timer: {share:.1%} of a core")
