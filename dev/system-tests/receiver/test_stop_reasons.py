"""Tests the receiver during a replay or a rename. The tests write the rows that `brewctl` would write."""

from threading import Event

import pytest
from confluent_kafka import Consumer, TopicPartition

from harness.application import CRASH, Application, Request, await_text, metric
from harness.installation import admin_page, until
from harness.processes import Process

REPLAYING = "--since 2026-03-01T12:00:00Z"
TABLES = ["inbox_consumers", "inbox_offsets", "inbox_waiting", "dead_letter_waits", "processed_outbox_ids"]


def start_replay(app: Application) -> None:
    app.sql(f"insert into inbox_replays (consumer, arguments) values ('{app.name}', '{REPLAYING}')")


def finish_replay(app: Application, *events: str) -> None:
    """Rewinds partition 0 to its start."""
    until("an empty group", lambda: app.assignments() == [])
    group = Consumer({"bootstrap.servers": app.environment["KAFKA_BROKERS"], "group.id": app.name})
    group.commit(offsets=[TopicPartition(app.name, 0, 0, "brew-inbox")], asynchronous=False)
    group.close()

    ids = [request.headers["ce-id"] for request in app.requests if request.body.decode() in events]
    with app.database.transaction():
        app.database.execute("delete from processed_outbox_ids where event_id::text = any (%s)", [ids])
        app.sql("update inbox_offsets set next_offset = 0, previous_offset = 0")
        app.sql("update inbox_replays set finished_at = now()")


def rename(app: Application, old: str, new: str) -> None:
    with app.database.transaction():
        for table in TABLES:
            app.sql(f"update {table} set consumer = '{new}' where consumer = '{old}'")
        app.sql(f"update inbox_offsets set consumer_group = '{new}'")
        app.sql("delete from inbox_renames where finished_at is null")
        app.sql(f"insert into inbox_renames (old_name, new_name, finished_at) values ('{old}', '{new}', now())")


def count_rows(app: Application) -> int:
    return sum(app.sql(f"select count(*) from {table} where consumer = '{app.name}'") for table in TABLES)


def pause(app: Application, receiver: Process) -> None:
    app.run("brewctl inbox pause")
    until("the pause", lambda: metric(receiver, "brew_consumer_paused"))


def test_receiver_starts_only_after_an_unfinished_replay(app: Application) -> None:
    app.serve(app.apply)
    app.send("a1")
    start_replay(app)
    receiver = app.start_receiver()

    await_text(receiver, "/readyz", REPLAYING)
    assert admin_page(receiver, "/readyz").startswith("503")
    assert REPLAYING in app.doctor(status=1)
    assert REPLAYING in receiver.log_file.read_text()
    assert count_rows(app) == 0

    app.sql("update inbox_replays set finished_at = now()")
    app.await_applied(1)
    await_text(receiver, "/readyz", "200 ok")


def test_receiver_finishes_its_request_and_stores_its_offset_before_it_leaves(app: Application) -> None:
    may_answer = Event()
    app.callback(may_answer.set)
    app.serve(lambda request: app.apply(request) if may_answer.wait(25) else 500)
    app.send("a1", "a2")
    receiver = app.start_receiver()
    until("the request", lambda: app.requests)

    start_replay(app)
    until("the notice", lambda: "leaving the group" in receiver.log_file.read_text())
    assert app.assignments() == [6]

    may_answer.set()
    await_text(receiver, "/readyz", REPLAYING)
    assert app.assignments() == []
    assert app.applied() == ["a1"]
    assert (app.stored_offsets(), app.committed_offsets()) == (1, 1)
    assert receiver.stop() == 0


def test_request_that_may_still_commit_is_stored_before_the_receiver_leaves(app: Application) -> None:
    def crash_during_the_stop(_: Request) -> int:
        start_replay(app)
        until("the notice", lambda: "leaving the group" in receiver.log_file.read_text())
        return CRASH

    app.serve(crash_during_the_stop)
    receiver = app.start_receiver()
    app.send("a1")
    await_text(receiver, "/readyz", REPLAYING)
    assert app.waiting("may_commit") == 1


def test_paused_receiver_rejoins_paused_and_replays_beside_waiting_events(app: Application) -> None:
    def answer(request: Request) -> int:
        return 422 if request.body == b"x2" else app.apply(request)

    app.serve(answer)
    app.send("a1", "b1")
    receiver = app.start_receiver()
    app.await_offsets(2)
    receiver.stop()

    # The replay reaches back before this start time.
    receiver = app.start(f"{app.receiver()} --start-from {app.sql('select now()').isoformat()}")
    app.send("x1", "x2", "a2", "x3", "b2")
    app.await_offsets(7)
    waiting_rows = "select array_agg(row(id, attempts, is_parked)::text order by id) from inbox_waiting"
    waiting = app.sql(waiting_rows)
    pause(app, receiver)

    start_replay(app)
    await_text(receiver, "/readyz", REPLAYING)
    finish_replay(app, "a1", "a2")
    app.requests.clear()
    await_text(receiver, "/readyz", "200 ok")
    until("the lag of the replay", lambda: metric(receiver, "brew_consumer_lag_records") == 7)
    assert (app.assignments(), app.requests, app.stored_offsets()) == ([6], [], 0)

    app.run("brewctl inbox resume")
    app.await_offsets(7)
    assert [request.body for request in app.requests] == [b"a1", b"a2"]
    assert app.sql(waiting_rows) == waiting
    assert len(app.dead_letters()) == 1

    app.run("brewctl inbox skip --all --why test")
    until("the queued event", lambda: app.applied()[-1] == "x3")
    app.doctor()
    assert "other_database" not in admin_page(receiver, "/metrics")


def test_receiver_that_was_frozen_during_a_replay_keeps_the_order(app: Application) -> None:
    app.serve(app.apply)
    app.send("a1", "a2")
    receiver = app.start_receiver()
    app.await_offsets(2)
    receiver.freeze()

    start_replay(app)
    finish_replay(app, "a1", "a2")
    app.send("a3")
    receiver.thaw()
    app.await_offsets(3)
    assert app.applied() == ["a1", "a2", "a1", "a2", "a3"]
    app.doctor()


@pytest.mark.parametrize("state", ["paused", "frozen"])
def test_receiver_stores_nothing_under_its_old_name(app: Application, state: str) -> None:
    app.serve(app.apply)
    app.send("a1")
    receiver = app.start_receiver(inbox__prune_every_ms="200")
    app.await_offsets(1)
    if state == "paused":
        pause(app, receiver)
        app.sql(f"insert into inbox_renames (old_name, new_name) values ('{app.name}', 'loyalty')")
        await_text(receiver, "/readyz", "is unfinished")
    else:
        receiver.freeze()

    until("an empty group", lambda: app.assignments() == [])
    rename(app, app.name, "loyalty")
    app.send("a2")
    receiver.thaw()
    await_text(receiver, "/readyz", "was renamed to `loyalty`")
    assert "was renamed to `loyalty`" in app.doctor(status=1)
    until("an empty group", lambda: app.assignments() == [])
    assert (count_rows(app), len(app.requests)) == (0, 1)

    rename(app, "loyalty", app.name)
    if state == "paused":
        app.run("brewctl inbox resume")
    app.await_offsets(2)
    assert app.applied() == ["a1", "a2"]
