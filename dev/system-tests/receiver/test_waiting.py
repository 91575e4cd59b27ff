"""Tests that a bad event delays only its own key, and that the key heals."""

from threading import Event
from time import sleep

import pytest
from batch_format import events_of

from harness.application import CRASH, Application, Request, await_text, metric
from harness.installation import until
from harness.stream import Stream

STUCK = "brew_consumer_stuck_keys"


def fail(app: Application, statuses: dict[bytes, int]) -> dict[bytes, int]:
    """Answers an event, or all events with one first letter, with its status until that is removed."""
    app.serve(lambda request: statuses.get(request.body) or statuses.get(request.body[:1]) or app.apply(request))
    return statuses


def posts(app: Application, prefix: bytes) -> int:
    return sum(request.body.startswith(prefix) for request in app.requests)


@pytest.mark.alone
@pytest.mark.parametrize("command", ["inbox retry", "inbox skip", "dlq redrive", "dlq discard"])
def test_one_command_heals_a_busy_key(app: Application, command: str) -> None:
    statuses = fail(app, {b"a1": 422})
    stream = Stream(app)
    app.start_receiver()
    stream.await_more()

    statuses.clear()
    first = f"--topic {app.name}.{app.name}.dlq 4:0" if command == "dlq discard" else "--key a"
    app.run(f"brewctl {command} {first} --why test")
    stream.finish(skipped="a1" if command in ("inbox skip", "dlq discard") else "")
    until("an empty table", lambda: app.waiting() == 0)
    assert (app.dead_letters(), app.sql("select count(*) from dead_letter_waits")) == ([], 0)


@pytest.mark.alone
def test_failing_event_is_shown_and_heals_without_a_command(app: Application) -> None:
    statuses = fail(app, {b"a1": 500})
    stream = Stream(app)
    receiver = app.start_receiver()
    stream.await_more()

    until("the true number of attempts", lambda: app.status()["events"][0]["attempts"] == posts(app, b"a"))
    assert "500 Internal Server Error: out of milk" in app.status()["events"][0]["error"]
    until("the alert's condition", lambda: metric(receiver, STUCK, "failing"))
    await_text(receiver, "/readyz", "200")

    statuses.clear()
    stream.finish()
    assert app.dead_letters() == []


def test_slow_provider_outage_of_ninety_seconds_needs_no_operator(app: Application) -> None:
    statuses = fail(app, {b"a": 500})
    app.start_receiver()
    app.send(*(f"a{number}:" for number in range(10)))
    for number in range(90):
        app.send(f"b{number}")
        sleep(1)
    assert app.dead_letters() == []

    statuses.clear()
    app.await_applied(100)


def test_healthy_keys_pass_rejected_events(app: Application) -> None:
    statuses = fail(app, {b"a": 415})
    app.send(*(f"a{number}:" for number in range(200)))
    receiver = app.start_receiver()
    app.await_offsets(200)
    until("the alert's condition", lambda: metric(receiver, STUCK, "rejections") == 200)
    await_text(receiver, "/readyz", "200 ")

    app.send("b1")
    app.await_applied(1)
    assert len(app.dead_letters()) == 200

    statuses.clear()
    app.run("brewctl inbox retry --all")
    app.await_applied(201)


@pytest.mark.parametrize("status", [500, 503])
def test_healthy_keys_pass_a_backlog_behind_a_failing_event(app: Application, status: int) -> None:
    statuses = fail(app, {b"a0": status})
    app.send("a0")
    backlog = [f"a{number}" + " " * 100_000 for number in range(1, 121)]
    for event in backlog:
        app.producer.produce(app.name, event, "a", 0, headers=[("event-id", event.strip())])
    app.send("b1")
    app.start_receiver()
    app.await_applied(1)

    statuses.clear()
    app.await_applied(122)
    assert app.applied() == ["b1", "a0", *backlog]


def hang(app: Application) -> None:
    """Events that start with `x` get no answer."""
    ended = Event()
    app.serve(lambda request: 500 if request.body.startswith(b"x") and ended.wait() else app.apply(request))
    app.callback(ended.set)


@pytest.mark.alone
def test_hanging_retries_leave_slots_for_healthy_keys(app: Application) -> None:
    hang(app)
    app.send(*(f"x{number}:" for number in range(32)))
    app.start_receiver(handler__timeout_ms="2000")
    until("a retry", lambda: posts(app, b"x") > 32)

    app.send(*(f"a{number}" for number in range(20)))
    app.await_applied(20)
    assert posts(app, b"x") < 64, "the healthy key waited for a whole round of retries"


def test_partitions_flow_during_a_rebalance_with_a_hanging_request(app: Application) -> None:
    hang(app)
    app.send("x1")
    app.start_receiver(handler__timeout_ms="240000")
    until("the request", lambda: app.requests)

    app.start_receiver(handler__timeout_ms="240000")
    until("the rebalance", lambda: app.assignments() == [3, 3])
    for partition in range(6):
        app.send(f"a{partition}:", partition=partition)
    app.await_applied(6)


def test_retries_of_an_event_that_crashes_the_handler_grow_rare(app: Application) -> None:
    app.serve(lambda _: CRASH)
    app.send("a1")
    app.start_receiver()
    until("a long delay", lambda: app.waiting("next_attempt_at > now() + interval '8 seconds'"))
    assert app.status()["events"][0]["attempts"] == len(app.requests) <= 4


def test_outage_stays_in_kafka(app: Application) -> None:
    app.send(*(f"a{number}:" for number in range(300)))
    receiver = app.start_receiver(handler__retry_for_ms="1")
    await_text(receiver, "/readyz", "down or overloaded")
    until("the lag", lambda: metric(receiver, "brew_consumer_lag_records") == 300)
    assert (app.stored_offsets(), app.waiting()) == (0, 0)

    statuses = fail(app, {b"a": 503})
    until("stored probes", lambda: app.waiting() >= 3)
    assert len(app.requests) < 100

    statuses.clear()
    app.await_applied(300)
    assert app.dead_letters() == []


@pytest.mark.parametrize("limit", ["max_rows", "max_bytes"])
def test_full_partition_pauses_and_drops_nothing(app: Application, limit: str) -> None:
    statuses = fail(app, {b"a1": 500})
    app.send("a1", "a2", "a3")
    receiver = app.start_receiver(**{f"waiting__{limit}": "3"})
    await_text(receiver, "/readyz", "too many waiting events")

    app.send("a4")
    app.send("b1", partition=1)
    app.await_applied(1)
    until("the lag", lambda: metric(receiver, "brew_consumer_lag_records") == 1)
    assert (app.waiting(), metric(receiver, STUCK, "full")) == (3, 1)

    statuses.clear()
    app.await_applied(5)
    assert app.applied() == ["b1", "a1", "a2", "a3", "a4"]


def test_handler_without_inbox_accept_does_not_run_through_the_topic(app: Application) -> None:
    app.serve(lambda _: 204)
    app.send(*(f"a{number}:" for number in range(100)))
    receiver = app.start_receiver()
    until("the parked events", lambda: app.waiting("is_parked") == 100)

    receiver.stop()
    app.send("b1")
    receiver.start()
    await_text(receiver, "/readyz", "reading is paused")
    until("the lag", lambda: metric(receiver, "brew_consumer_lag_records") == 1)
    assert len(app.requests) == 200


def test_event_is_not_posted_again_while_its_failure_cannot_be_stored(app: Application) -> None:
    fail(app, {b"a1": 422})
    app.sql("alter table inbox_waiting add constraint full_disk check (false)")
    app.send("a1")
    receiver = app.start_receiver()
    until("three failed saves", lambda: (metric(receiver, "brew_consumer_retries_total", "database") or 0) >= 3)
    await_text(receiver, "/readyz", "inbox: unavailable")

    app.sql("alter table inbox_waiting drop constraint full_disk")
    app.await_offsets(1)
    assert (len(app.requests), app.waiting("is_parked")) == (1, 1)


def test_waiting_record_is_posted_unchanged_with_its_attributes(app: Application) -> None:
    app.serve(lambda request: app.apply(request) if len(app.requests) > 3 else 500)
    attributes = {"event-id": "1", "ce_subject": "cup", "ce_dataschema": "urn:cups", "ce_tenant": "é", "none": None}
    app.producer.produce(app.name, None, b"\xff\0", headers=list(attributes.items()))
    app.start_receiver()
    app.await_applied(1)

    assert app.requests[-1] == app.requests[0]
    headers = app.requests[-1].headers
    assert [headers.get(name) for name in ("ce-dataschema", "ce-tenant")] == ["urn:cups", "%C3%A9"]
    assert headers["kafka-header-ce_subject"] == "cup"


@pytest.mark.alone
@pytest.mark.parametrize("batch", ["0", "20"], ids=["single", "batch"])
def test_slow_waiting_events_survive_kills_freezes_rebalances_and_a_restore(app: Application, batch: str) -> None:
    """Every fortieth event fails until it is stored, so each fault meets keys that are failing or draining."""
    is_flaky = Event()
    is_flaky.set()
    failed_alone: list[bytes] = []

    def answer(request: Request) -> int:
        """The events before a bad one stay committed."""
        events = events_of(request)
        for event in events:
            if is_flaky.is_set() and int(event.body[1:]) % 40 == 0 and failed_alone.count(event.body) < 3:
                if len(events) == 1:
                    failed_alone.append(event.body)
                return 500
            app.apply(event)
        return 204

    app.serve(answer)
    stream = Stream(app, "ad")
    first = app.start_receiver(handler__batch=batch)

    def progress() -> None:
        app.await_applied(len(app.applied()) + 200)
        assert app.waiting() > 0

    progress()
    first.kill()
    first.start()
    progress()
    app.back_up()
    second = app.start_receiver(handler__batch=batch)
    until("the rebalance", lambda: app.assignments() == [3, 3])
    progress()
    first.freeze()
    until("the takeover", lambda: app.assignments() == [6])
    progress()
    first.thaw()
    progress()
    app.restore()
    progress()
    second.kill()
    is_flaky.clear()
    stream.finish()
