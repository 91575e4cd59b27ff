"""Tests the format of the receiver's batches, and that a failed batch blames no event."""

import json
import subprocess
from base64 import b64decode
from datetime import datetime
from functools import partial
from itertools import combinations, count
from statistics import median_high
from threading import Event
from time import monotonic, sleep
from typing import Any
from urllib.parse import parse_qsl, unquote_to_bytes
from zlib import crc32

import pytest
from batch_format import BATCH_TYPE, events_of
from cloudevents.core.formats.json import JSONFormat
from psycopg.errors import DeadlockDetected
from psycopg_pool import ConnectionPool

from harness.application import HANDLERS, Application, Request, await_text, key_of
from harness.installation import until
from harness.processes import Process

BATCH = 20


def start_receiver(app: Application, concurrency: int = 1, **settings: str) -> Process:
    """With one request at a time, a backlog fills the batches, and `app.requests` has the order of sending."""
    return app.start_receiver(handler__batch=str(BATCH), handler__concurrency=str(concurrency), **settings)


def send(app: Application, keys: int, per_key: int = 1, prefix: str = "k") -> list[str]:
    events = [f"{prefix}{key}:{number}" for key in range(keys) for number in range(per_key)]
    app.send(*events)
    return events


def names(request: Request) -> list[str]:
    return [event.body.decode() for event in events_of(request)]


def batches(app: Application) -> list[list[str]]:
    return [names(request) for request in app.requests]


def apply_all(app: Application, request: Request) -> int:
    for event in events_of(request):
        app.apply(event)
    return 204


def assert_applied_in_order(app: Application, events: list[str]) -> None:
    app.await_applied(len(events))
    assert sorted(app.applied(), key=key_of) == sorted(events, key=key_of)


def without_duplicates(members: list[tuple[str, Any]]) -> dict[str, Any]:
    assert len(dict(members)) == len(members), members
    return dict(members)


def deliver(app: Application, records: int) -> list[dict[str, Any]]:
    """Returns the posted events in offset order. The records must be in one partition."""
    app.producer.flush()
    app.serve(partial(apply_all, app))
    start_receiver(app)
    app.await_offsets(records)

    parse = partial(json.loads, object_pairs_hook=without_duplicates)
    events = [event for request in app.requests for event in parse(request.body.decode())]
    assert len(events) == records
    return sorted(events, key=lambda event: (len(event["kafkaposition"]), event["kafkaposition"]))


def test_batch_holds_one_event_per_key_and_does_not_wait_to_fill(app: Application) -> None:
    app.serve(partial(apply_all, app))
    events = send(app, keys=60, per_key=3)
    app.start(f"{app.receiver()} --batch {BATCH}", BREW__HANDLER__CONCURRENCY="1")
    assert_applied_in_order(app, events)
    assert max(map(len, batches(app))) == BATCH
    assert all(len(set(map(key_of, batch))) == len(batch) for batch in batches(app))

    app.send("a1")
    app.await_applied(len(events) + 1)
    assert batches(app)[-1] == ["a1"]
    assert {request.headers["content-type"] for request in app.requests} == {BATCH_TYPE}


def test_only_a_batch_of_one_exceeds_the_byte_limit(app: Application) -> None:
    """The default limit must also count the growth from base64 and from percent-encoding."""
    for number in range(60):
        payload = b"x" * (150_000 if number == 30 else 9000)
        headers: Any = [("event-id", str(number)), ("note", b"\xff" * 1000)]
        app.producer.produce(app.name, payload, str(number), 0, headers=headers)
    deliver(app, 60)

    assert [len(names(request)) for request in app.requests if len(request.body) > 100_000] == [1]
    assert max(map(len, batches(app))) > 2


def test_batch_keeps_payloads_exact_and_in_their_place(app: Application) -> None:
    valid = [
        b'{"big": 123456789012345678901234567890, "price": 0.10, "precise": 0.1234567890123456789012345}',
        b"[1e2, -0, 9007199254740993]",
        rb'"\"},{\"id\":\"forged\"}]"',
        '{"id": "forged", "tombstone": true, "cup": "☕"}'.encode(),
    ]
    invalid = [
        b'1},{"specversion":"1.0","id":"forged","source":"s","type":"t","data":2',
        b'{},"id":"forged"',
        b"{}}]",
        b"{} {}",
        b'{"open":"',
        b'"\xff"',
        b'"\n"',
        b"\xef\xbb\xbf{}",
        b"NaN",
        b" ",
        b"",
    ]
    for number, payload in enumerate(valid + invalid):
        headers: Any = [("event-id", str(number)), ("content-type", "Application/JSON")]
        app.producer.produce(app.name, payload, str(number), 0, headers=headers)
    events = deliver(app, len(valid + invalid))

    assert all(len(event.keys() & {"data", "data_base64", "tombstone"}) == 1 for event in events)
    assert [event["data"] for event in events[: len(valid)]] == [json.loads(payload) for payload in valid]
    assert [b64decode(event["data_base64"]) for event in events[len(valid) :]] == invalid
    for payload in valid:
        assert any(payload in request.body for request in app.requests), payload


def test_batch_keeps_keys_headers_and_each_trace(app: Application) -> None:
    keys = [b"\xff\0%41", b'"},{"\\', None]
    traces = [digit * 32 for digit in "123"]
    awkward = '","id":"forged\\ é'
    reserved = ["id", "data", "data_base64", "tombstone", "kafkakey", "kafkaposition", "kafkaheaders", "traceparent"]
    shared = [("a&b=c", b"\xff&=+%41\r\n"), ("twice", b"1"), ("twice", b"2"), ("tracestate", b"shop=1")]
    shared += [("ce_type", awkward.encode()), ("ce_tenant", awkward.encode())]
    shared += [(f"ce_{name}", b"forged") for name in reserved]
    for key, trace in zip(keys, traces, strict=True):
        headers: Any = [("event-id", trace), ("traceparent", f"00-{trace}-{trace[:16]}-01"), *shared, ("null", None)]
        app.producer.produce(app.name, b"{}", key, 0, headers=headers)
    events = deliver(app, 3)

    assert [unquote_to_bytes(event["kafkakey"]) if "kafkakey" in event else None for event in events] == keys
    for event, trace in zip(events, traces, strict=True):
        assert "forged" not in event.values()
        assert event["traceparent"].startswith(f"00-{trace}-")
        assert [event[name] for name in ("type", "tenant", "tracestate")] == [awkward, awkward, "shop=1"]

        assert event["kafkaheaders"].endswith("&null")
        pairs = parse_qsl(event["kafkaheaders"], encoding="latin-1")
        assert {(name, value.encode("latin-1")) for name, value in pairs} >= set(shared)


def test_python_and_javascript_sdks_read_a_batch(app: Application) -> None:
    """The keys differ, so that JSON, bytes and a tombstone can share a request."""
    attributes = {"ce_type": "rated", "ce_time": "2024-05-06T07:08:09Z", "ce_dataschema": "urn:cups"}
    for key, payload in {"a": b'{"stars": 5}', "b": b"\xff\x01", "c": None}.items():
        headers: Any = [("event-id", key), *attributes.items()]
        app.producer.produce(app.name, payload, key, 0, headers=headers)
    posted = deliver(app, 3)

    # The Python SDK has no batch reader.
    events = [JSONFormat().read(None, json.dumps(event)) for event in posted]
    assert [event.get_data() for event in events] == [{"stars": 5}, b"\xff\x01", None]
    assert [event.get_extension("tombstone") for event in events] == [None, None, True]
    first = events[0]
    assert [first.get_source(), first.get_subject()] == [app.name, "a"]
    assert [first.get_type(), first.get_dataschema()] == [attributes["ce_type"], attributes["ce_dataschema"]]
    assert first.get_time() == datetime.fromisoformat(attributes["ce_time"])

    read = """JSON.stringify(JSON.parse(process.argv[1])
                  .flatMap(message => require("cloudevents").HTTP.toEvent(message))
                  .map(event => event.validate() && [event.id, event.data_base64 ? [...event.data] : event.data]))"""
    messages = [{"headers": request.headers, "body": request.body.decode()} for request in app.requests]
    printed = subprocess.check_output(["node", "-p", read, json.dumps(messages)], cwd=HANDLERS / "node")
    data = dict(json.loads(printed))
    assert [data[event.get_id()] for event in events] == [{"stars": 5}, [255, 1], None]


@pytest.mark.parametrize("status", [422, 500])
def test_only_the_bad_events_of_a_batch_fail(app: Application, status: int) -> None:
    bad = {"k30:0", "k31:0", "k77:0"}
    app.serve(lambda request: status if bad.intersection(names(request)) else apply_all(app, request))
    events = send(app, keys=100, per_key=2)
    start_receiver(app, concurrency=2, handler__retry_for_ms="500")

    until("the dead letters", lambda: app.waiting("is_parked") == 3)
    assert_applied_in_order(app, [event for event in events if key_of(event) not in map(key_of, bad)])
    until("only the bad keys to wait", lambda: app.waiting() == 6)
    assert len(app.dead_letters()) == 3
    assert any(len(batch) > 1 and bad.intersection(batch) for batch in batches(app))
    assert all([event] in batches(app) for event in bad)

    bad.clear()
    app.run("brewctl inbox retry --all")
    assert_applied_in_order(app, events)


@pytest.mark.parametrize("status", [204, 422])
def test_only_the_uncommitted_part_of_a_batch_is_posted_again(app: Application, status: int) -> None:
    def answer(request: Request) -> int:
        events = events_of(request)
        for event in events[::2]:
            app.apply(event)
        return status if len(events) > 1 else 204

    app.serve(answer)
    events = send(app, keys=40, per_key=3)
    start_receiver(app, concurrency=2)
    assert_applied_in_order(app, events)
    app.await_offsets(len(events))
    until("an empty table", lambda: app.waiting() == 0)
    assert app.dead_letters() == []

    assert max(map(len, batches(app))) > 1
    for earlier, later in combinations(batches(app), 2):
        assert set(earlier[::2]).isdisjoint(later)


def test_events_of_a_timed_out_batch_retry_singly(app: Application) -> None:
    timed_out: list[str] = []
    ended = Event()

    def answer(request: Request) -> int:
        if timed_out or len(names(request)) < 4:
            return apply_all(app, request)

        timed_out.extend(names(request))
        app.apply(events_of(request)[0])
        ended.wait()
        return 500

    app.serve(answer)
    app.callback(ended.set)
    events = send(app, keys=30, per_key=2)
    start_receiver(app, handler__timeout_ms="3000")
    assert_applied_in_order(app, events)

    first, *retries = [batch for batch in batches(app) if set(batch).intersection(timed_out)]
    assert sorted(retries) == [[event] for event in sorted(first[1:])]
    assert app.dead_letters() == []


def test_hanging_batch_leaves_slots_for_other_keys(app: Application) -> None:
    """The retries hang too, as they do when the first request still locks their ids."""
    ended = Event()

    def answer(request: Request) -> int:
        if names(request)[0].startswith("k"):
            ended.wait()
        return apply_all(app, request)

    app.serve(answer)
    app.callback(ended.set)
    events = send(app, keys=BATCH)
    start_receiver(app, concurrency=2, handler__timeout_ms="3000")
    until("the batch to be stored", lambda: app.waiting("may_commit") == BATCH)

    healthy = send(app, keys=1, per_key=10, prefix="healthy")
    assert_applied_in_order(app, healthy)
    assert app.waiting("failure is null") > BATCH / 2
    ended.set()
    assert_applied_in_order(app, events + healthy)


def test_event_that_causes_502_is_isolated(app: Application) -> None:
    events = send(app, keys=BATCH)
    bad = events.pop()
    app.serve(lambda request: 502 if bad in names(request) else apply_all(app, request))
    start_receiver(app)

    assert_applied_in_order(app, events)
    assert sum(len(batch) > 1 and bad in batch for batch in batches(app)) <= 6


def test_outage_splits_no_batch(app: Application) -> None:
    """The application refuses connections, and then answers 503 five times."""
    refusals = 5
    events = send(app, keys=400)
    receiver = start_receiver(app, handler__retry_for_ms="1")
    await_text(receiver, "/readyz", "down or overloaded")
    assert (app.stored_offsets(), app.waiting()) == (0, 0)

    app.serve(lambda request: apply_all(app, request) if len(app.requests) > refusals else 503)
    assert_applied_in_order(app, events)
    assert app.dead_letters() == []

    # A probe may hold a single event, and so may its retry.
    refused = batches(app)[:refusals]
    assert not any(len(later) > 1 and set(later) < set(earlier) for earlier, later in combinations(refused, 2))
    probed = {event for batch in refused for event in batch}
    sizes = [len(batch) for batch in batches(app) if probed.isdisjoint(batch)]
    assert median_high(sizes[:5]) == BATCH, sizes


def test_413_lowers_the_batch_size_until_it_grows_back(app: Application) -> None:
    limit = BATCH // 4
    refused_at: list[float] = []

    def answer(request: Request) -> int:
        if len(names(request)) <= limit:
            return apply_all(app, request)

        refused_at.append(monotonic())
        return 413

    app.serve(answer)
    events = send(app, keys=300)
    start_receiver(app)
    assert_applied_in_order(app, events)
    # The lowered size is held for 5 s. Halving each of the 15 batches instead would take 45 refusals.
    assert 1 <= sum(time < refused_at[0] + 4 for time in refused_at) <= 4
    assert median_high(map(len, batches(app))) > 1

    limit = BATCH
    app.requests.clear()
    waves = count()

    def is_full_again() -> bool:
        events.extend(send(app, keys=3 * BATCH, prefix=f"wave{next(waves)}-"))
        app.await_applied(len(events))
        return BATCH in map(len, batches(app))

    until("a full batch", is_full_again)
    assert_applied_in_order(app, events)
    assert app.dead_letters() == []


def test_handler_whose_batches_deadlock_progresses(app: Application) -> None:
    """Each event updates one of ten shared rows, so concurrent batches lock them in different orders."""
    app.sql("create table totals as select id, 0 as total from generate_series(0, 9) id")
    pool = app.enter_context(ConnectionPool(app.url, open=False))
    pool.wait()
    deadlocked: list[Request] = []

    def answer(request: Request) -> int:
        accept = "insert into ratings_seen select %s where inbox_accept(%s, %s)"
        try:
            with pool.connection() as database:
                for event in events_of(request):
                    if database.execute(accept, (event.body.decode(), app.name, event.headers["ce-id"])).rowcount:
                        database.execute("update totals set total = total + 1 where id = %s", [crc32(event.body) % 10])
                        sleep(0.01)  # This makes the transactions overlap.
        except DeadlockDetected:
            deadlocked.append(request)
            return 500
        return 204

    app.serve(answer)
    events = send(app, keys=200, per_key=3)
    start_receiver(app, concurrency=4)
    assert_applied_in_order(app, events)
    assert app.sql("select sum(total) from totals") == len(events)
    assert app.dead_letters() == []
    # Postgres needs a second to detect each deadlock, so their number decides the rate.
    assert 0 < len(deadlocked) < 20
