"""Tests timers under load, races and crashes. The Kafka suite has the publish modes.

The last test crashes the Postgres server, which must be the local one of `make test-timers`.
"""

import json
import os
import random
import signal
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from functools import partial
from time import sleep
from typing import Any

import psycopg
import pytest
from confluent_kafka import Consumer, TopicPartition

from harness.application import Application, Request
from harness.installation import admin_page, until

RACES = 10_000
WRITERS = 8
IS_DRAINED = (
    "select not exists (table outbox_timers) and not exists (select from outbox where published_at is null)"
)


def published(app: Application) -> list[Any]:
    settings = {"bootstrap.servers": app.environment["KAFKA_BROKERS"], "group.id": "test"}
    with closing(Consumer(settings)) as consumer:
        partitions = [TopicPartition(app.name, number, 0) for number in range(6)]
        total = sum(consumer.get_watermark_offsets(partition)[1] for partition in partitions)
        consumer.assign(partitions)
        records = consumer.consume(total, 60)
        assert len(records) == total
        return records


def race(app: Application, writer: int) -> None:
    """Schedules ten timers at a time, and cancels each about when it fires. A crash repeats the unfinished steps."""
    pauses = random.Random(writer)
    steps: list[str] = []
    for first in range(writer * 10, RACES, WRITERS * 10):
        steps.append(f"""
            with new as (insert into races select generate_series({first}, {first + 9}) on conflict do nothing returning n)
            select outbox_schedule(n::text, now(), 'a{writer}-' || n % 3, '{app.name}', to_jsonb(n)) from new""")
        cancel = "update races set is_cancelled = outbox_cancel(n::text) where is_cancelled is null and n ="
        steps += [f"{cancel} {number}" for number in range(first, first + 10)]
    steps.reverse()
    while steps:
        options = "-c synchronous_commit=on"
        with (
            suppress(psycopg.OperationalError),
            psycopg.connect(app.url, autocommit=True, options=options) as database,
        ):
            while steps:
                database.execute(steps[-1].encode())
                steps.pop()
                sleep(pauses.uniform(0, 0.03))
        sleep(0.2)


def reconnects(app: Application) -> bool:
    with suppress(psycopg.OperationalError):
        app.reconnect()
        return True
    return False


def use_publisher_role(app: Application) -> None:
    """Later programs log in with a role that has the publisher's grants and owns no table."""
    app.sql(f"create role {app.name} login password 'test'")
    app.run(f"outbox-publisher migrate --publisher-role {app.name}")
    address = app.environment["DATABASE_URL"].split("@")[1]
    app.environment["DATABASE_URL"] = f"postgres://{app.name}:test@{address}"
    app.environment["BREW__UPKEEP__ENABLED"] = "false"


def test_timer_wakes_a_sleeping_tenant(app: Application) -> None:
    app.environment["DATABASE_URL"] += "?schema=tenant_*"
    app.sql("create schema tenant_a; create schema tenant_b")
    use_publisher_role(app)
    publisher = app.start("outbox-publisher")
    until("the publisher", lambda: admin_page(publisher, "/readyz").startswith("200"))
    due = app.sql("select now() + interval '3 seconds'")
    app.sql(f"select tenant_b.outbox_schedule('k', '{due}', 'a', '{app.name}', '1')")
    until("the event", lambda: app.sql("select published_at from tenant_b.outbox"))
    assert app.sql("select created_at from tenant_b.outbox") >= due


def test_replayed_cause_gives_its_timer_the_same_id(app: Application) -> None:
    schedule = "select outbox_schedule_follow_up('{}', '{}', '{}', now(), 'a', 't', to_jsonb(random()))"
    app.back_up()
    event_id = app.sql(schedule.format("billing", "placed", "expire"))

    app.restore()
    app.sql(schedule.format("billing", "placed", "expire"))
    assert app.sql("select event_id from outbox_timers") == event_id
    assert app.sql(schedule.format("mailer", "placed", "expire")) != event_id
    assert app.sql(schedule.format("billing", "changed", "expire")) != event_id
    assert app.sql(schedule.format("billing", "placed", "remind")) != event_id


def test_restore_procedure_publishes_no_cancelled_timer(app: Application) -> None:
    actions = {
        b"a1": f"outbox_schedule('expire', now(), 'a', '{app.name}', '1')",
        b"a2": "outbox_cancel('expire')",
    }
    failing: set[bytes] = set()

    def handle(request: Request) -> int:
        if request.body in failing:
            return 500
        app.sql(
            f"select {actions[request.body]} where inbox_accept('{app.name}', '{request.headers['ce-id']}')"
        )
        return 204

    def has_replayed() -> bool:
        if app.try_run(f"brewctl inbox verify --of {app.name}").returncode or app.stored_offsets() < 2:
            return False
        return not json.loads(app.run(f"brewctl inbox status --json --of {app.name}"))[0]["events"]

    app.back_up()
    app.serve(handle)
    app.send("a1", "a2")
    receiver = app.start_receiver()
    until("both events", lambda: app.stored_offsets() == 2)
    receiver.stop()

    app.restore()
    failing.add(b"a2")
    receiver.start()
    until("the replay to pass the failing cancel", lambda: app.stored_offsets() == 2)
    assert app.sql("select due_at < now() from outbox_timers")
    assert not has_replayed()

    failing.clear()
    until("the replay", has_replayed)
    app.run("outbox-publisher --exit-when-drained")
    assert app.sql("select count(*) from outbox") == 0


def test_updating_the_business_row_first_makes_a_cancel_reliable(app: Application) -> None:
    update = "update orders set version = version + 1"
    cancel = "select outbox_cancel('k')"
    app.sql("create table orders as select 1 as version")
    with ThreadPoolExecutor() as pool, psycopg.connect(app.url) as writer:
        writer.execute("set transaction isolation level repeatable read; table orders")
        app.sql(f"{update}; select outbox_schedule('k', now(), 'a', 't', '1')")
        assert writer.execute(cancel).fetchone() == (False,)
        with pytest.raises(psycopg.errors.SerializationFailure):
            writer.execute(update)
        writer.rollback()

        writer.execute(update)
        cancelled = pool.submit(app.sql, f"{update}; {cancel}")
        blocked = (
            "select 1 from pg_locks where not granted and pg_backend_pid() = any (pg_blocking_pids(pid))"
        )
        until("the cancel to wait", lambda: writer.execute(blocked).fetchone())
        writer.execute("select outbox_append('a', 't', '2')")
        writer.commit()
        cancelled.result()
    assert app.sql("select count(*) from outbox_timers") == 0


def test_busy_aggregate_does_not_starve_its_timer(app: Application) -> None:
    def write() -> None:
        with psycopg.connect(app.url, autocommit=True) as writer:
            while writer.execute("table outbox_timers").fetchone():
                writer.execute(f"select outbox_append('a', '{app.name}', '0'), pg_sleep(0.2)".encode())

    app.sql(f"select outbox_schedule('k', now(), 'a', '{app.name}', '1')")
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write) for _ in range(3)]
        try:
            until("the writers", lambda: app.sql("select count(*) > 2 from outbox"))
            publisher = app.start("outbox-publisher")
            until("the timer", lambda: app.sql("select true from outbox where payload = '1'"), 10)
        finally:
            app.sql("delete from outbox_timers")
    for writer in writers:
        writer.result()
    assert publisher.stop() == 0


def test_slow_first_timers_of_idle_tenants_fire_within_seconds(app: Application) -> None:
    tenants = [f"tenant_{number}" for number in range(50)]
    app.environment["DATABASE_URL"] += "?schema=tenant_*"
    app.sql(";".join(f"create schema {tenant}" for tenant in tenants))
    use_publisher_role(app)
    app.sql(";".join(f"select {tenant}.outbox_append('a', '{app.name}', '0')" for tenant in tenants))
    app.start("outbox-publisher")
    events = " union all ".join(f"select published_at from {tenant}.outbox" for tenant in tenants)
    count = f"select count(published_at) from ({events}) events"
    until("every tenant to start", lambda: app.sql(count) == 50)

    for tenant in tenants:
        app.sql(f"select {tenant}.outbox_schedule('k', now(), 'a', '{app.name}', '1')")
    # The slow round takes 25 seconds.
    until("the timers", lambda: app.sql(count) == 100, 10)


def test_drain_retries_timers_after_an_error(app: Application) -> None:
    use_publisher_role(app)
    app.sql(f"revoke select on outbox_timers from {app.name}")
    # The grant is not needed without timers.
    app.run("outbox-publisher --exit-when-drained")
    app.sql(f"select outbox_schedule('k', now(), 'a', '{app.name}', '1')")
    app.sql(f"select outbox_append('b', '{app.name}', '2')")
    app.start("outbox-publisher --exit-when-drained")
    until("the ordinary event", lambda: app.sql("select published_at from outbox"))
    app.sql(f"grant select on outbox_timers to {app.name}")
    until("the timer", lambda: app.sql(IS_DRAINED))
    assert sorted(record.value() for record in published(app)) == [b"1", b"2"]


def test_overdue_timer_is_reported_and_can_be_cancelled(app: Application) -> None:
    with psycopg.connect(app.url) as writer:
        late = f"now() - interval '2 minutes', 'a', '{app.name}', '1'"
        app.sql(f"select outbox_schedule('one', {late}), outbox_schedule('<two>', {late})")
        writer.execute("select outbox_lock_all_aggregates()")
        publisher = app.start("outbox-publisher")
        console = app.start_console()
        until("the banner", lambda: "overdue timers" in admin_page(console, "/"))
        until(
            "the metric", lambda: 'lateness_seconds{source="default"} 1' in admin_page(publisher, "/metrics")
        )
        assert "over a minute late" in app.run("outbox-publisher doctor", status=1)
        assert [timer["overdue"] for timer in json.loads(app.run("brewctl outbox timers a --json"))] == [
            True,
            True,
        ]
        assert "two" in admin_page(console, "/timers") and "<two>" not in admin_page(console, "/timers")
        publisher.stop()
        writer.commit()
        app.run("brewctl outbox cancel-timer one --why test")
        app.run("brewctl outbox cancel-timer one --why test", status=1)
        assert "No timers" in admin_page(
            console, "/timers/cancel", f"source={app.name}&key=<two>&reason=test"
        )
        assert admin_page(console, "/audit").count("cancel-timer") == 2
        app.run("outbox-publisher doctor")


def test_slow_many_due_timers_do_not_stop_other_events(app: Application) -> None:
    app.sql(f"""select outbox_lock_all_aggregates();
                insert into outbox_timers (key, due_at, aggregate_id, topic, payload)
                select n, now(), n % 20000, '{app.name}', to_jsonb(n) from generate_series(1, 100000) n""")
    for _ in range(2):
        app.start("outbox-publisher")
    until("the first timers", lambda: app.sql("select true from outbox limit 1"))
    for aggregate in range(3):
        row = app.sql(f"select outbox_append('{aggregate}', '{app.name}', '0')")
        until("an ordinary event", partial(app.sql, f"select published_at from outbox where id = {row}"))
    assert app.sql("select count(*) from outbox_timers") > 0, "the events waited for the timers"
    until("the timers", lambda: app.sql(IS_DRAINED), 240)
    in_order = (
        "select array(select payload::int from outbox where payload <> '0' order by aggregate_id::int, id)"
    )
    assert app.sql(in_order) == sorted(range(1, 100_001), key=lambda number: number % 20000)


def test_slow_cancels_race_against_firing(app: Application) -> None:
    with ThreadPoolExecutor(WRITERS) as pool:
        app.sql(
            "set synchronous_commit = on; create table races (n integer primary key, is_cancelled boolean)"
        )
        publishers = [app.start("outbox-publisher") for _ in range(2)]
        writers = [pool.submit(race, app, writer) for writer in range(WRITERS)]
        faults = 0
        while wait(writers, 2).not_done:
            faults += 1
            if faults % 3:
                publishers[faults % 2].kill()
                publishers[faults % 2].start()
            else:
                # Postgres ends every session and recovers from its WAL when one backend is killed.
                until("Postgres", partial(reconnects, app))
                os.kill(app.database.info.backend_pid, signal.SIGKILL)
        for writer in writers:
            writer.result()
        until("Postgres", partial(reconnects, app))
        until("the outbox", lambda: app.sql(IS_DRAINED))
        fired = app.sql("select array(select n from races where not is_cancelled order by n)")
        cancelled = app.sql("select count(*) from races where is_cancelled")
        print(
            f"{len(fired)} fired and {cancelled} cancelled, through {faults // 3} crashes and {faults} faults in all"
        )
        assert len(fired) + cancelled == RACES and min(len(fired), cancelled) > RACES / 20 and faults >= 6
        assert app.sql("select array(select payload::integer from outbox order by 1)") == fired
        rows = {(int(record.value()), dict(record.headers())["outbox-id"]) for record in published(app)}
        assert sorted(number for number, _ in rows) == fired
