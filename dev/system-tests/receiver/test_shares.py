"""Tests that slow keys, slow failures and a lack of CPU leave the receiver's other work its share."""

from collections import Counter
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from threading import Event, Thread
from time import monotonic, sleep

import pytest
from batch_format import events_of

from harness.application import Application, Request, await_text, metric
from harness.installation import admin_page, peak_mb, until
from harness.network import HOST

LAG = "brew_consumer_lag_records"


def serve_slow_key(app: Application) -> Event:
    """The key `a` takes 50 ms for each event, until the result is set."""
    is_fast = Event()

    def answer(request: Request) -> int:
        if request.body.startswith(b"a"):
            is_fast.wait(0.05)
        return app.apply(request)

    app.serve(answer)
    return is_fast


@pytest.mark.alone
def test_key_passes_the_backlog_of_a_slow_key(app: Application) -> None:
    is_fast = serve_slow_key(app)
    backlog = [f"a{number}" for number in range(20_000)]
    app.send(*backlog, "b1")
    receiver = app.start_receiver()
    app.await_applied(1)
    started = monotonic()
    until("the other key", lambda: "b1" in app.applied())
    print(f"the other key waited {monotonic() - started:.1f} s")
    assert len(app.applied()) < 1000

    app.sql("update inbox_waiting set stored_at = now() - interval '1 hour'")
    until("the lag", lambda: 19_000 < (metric(receiver, LAG) or 0) < 20_000)
    assert app.status()["oldest_age_ms"] < 60_000
    assert admin_page(receiver, "/readyz").startswith("200")
    app.doctor()

    receiver.kill()
    receiver.start()
    is_fast.set()
    app.await_applied(1500)
    applied = [event for event in app.applied() if event != "b1"]
    assert applied == backlog[: len(applied)]
    print(f"the receiver's peak memory is {peak_mb(receiver):.0f} MB")


@pytest.mark.alone
def test_backlog_stops_only_its_partition_at_the_limit(app: Application) -> None:
    serve_slow_key(app)
    app.send(*(f"a{number}" for number in range(30_000)))
    receiver = app.start_receiver(waiting__max_rows="10000")
    until("the stored backlog", lambda: app.waiting() >= 10_000)

    app.send("b1", partition=1)
    until("the other key", lambda: "b1" in app.applied())
    app.await_applied(len(app.applied()) + 100)
    assert app.waiting() <= 20_000
    assert admin_page(receiver, "/readyz").startswith("200")
    assert not metric(receiver, "brew_consumer_stuck_keys")


def test_key_passes_the_backlog_that_a_redrive_leaves(app: Application) -> None:
    rejects = Event()
    rejects.set()

    def answer(request: Request) -> int:
        if request.body.startswith(b"a"):
            sleep(0.05)
        return 422 if rejects.is_set() else app.apply(request)

    app.serve(answer)
    app.send(*(f"a{number}" for number in range(1501)))
    receiver = app.start_receiver(waiting__max_rows="2000")
    until("the parked event and its successors", lambda: app.waiting() == 1501 and app.waiting("is_parked"))

    rejects.clear()
    app.run("brewctl inbox redrive --all")
    app.await_applied(1)
    receiver.stop()
    receiver.start()
    app.await_applied(len(app.applied()) + 20)

    app.send("b1")
    until("the other key", lambda: "b1" in app.applied())
    assert app.waiting() > 500


def test_backlog_that_no_receiver_serves_grows_old(app: Application) -> None:
    serve_slow_key(app)
    app.send(*(f"a{number}" for number in range(6000)))
    receiver = app.start_receiver()
    until("the stored backlog", app.waiting)
    receiver.stop()

    console = app.start_console()
    until("the console's alert", lambda: metric(console, "brew_group_stopped", app.name))
    until("the console's lag", lambda: (metric(console, "brew_group_lag_records", app.name) or 0) > 5500)

    app.sql("update inbox_waiting set next_attempt_at = next_attempt_at - interval '6 minutes'")
    assert "wait, the oldest" in app.doctor(status=1)


@pytest.mark.parametrize("failing", [pytest.param(100, id="hundred"), pytest.param(1000, id="slow_thousand")])
def test_first_retry_passes_events_that_fail_slowly(app: Application, failing: int) -> None:
    posts: Counter[bytes] = Counter()

    def answer(request: Request) -> int:
        posts[request.body] += 1
        if request.body.startswith(b"x"):
            sleep(3)
            return 500
        if posts[request.body] == 1:
            sleep(1.1)
            return 502
        return app.apply(request)

    app.serve(answer)
    app.send(*(f"x{number}:" for number in range(failing)))
    app.start_receiver()
    until("a failure of each event", lambda: app.waiting() == failing, seconds=failing)

    before = posts.total()
    started = monotonic()
    app.send("a1")
    app.await_applied(1)
    print(f"the healthy key waited {monotonic() - started:.1f} s")
    assert posts.total() - before < 80, "the healthy key waited for a whole round of retries"


def test_occasional_slow_failure_only_halves_batches(app: Application) -> None:
    must_fail = Event()

    def answer(request: Request) -> int:
        events = events_of(request)
        if len(events) > 1 and must_fail.is_set():
            must_fail.clear()
            sleep(1.1)
            return 500
        for event in events:
            app.apply(event)
        return 204

    app.serve(answer)
    receiver = app.start_receiver(handler__batch="20", handler__concurrency="1")
    limit = partial(metric, receiver, "brew_consumer_batch_limit_events")
    keys = count()

    def send_and_get_limit(events: int) -> float | None:
        applied = len(app.applied())
        app.send(*(f"{next(keys)}:" for _ in range(events)))
        app.await_applied(applied + events)
        return limit()

    for _ in range(3):
        until("full batches", lambda: send_and_get_limit(60) == 20)
        must_fail.set()
        until("half the size", lambda: send_and_get_limit(5) == 10)
        sleep(6)


def test_connections_have_a_limited_age(app: Application) -> None:
    """A load balancer gives a new instance of the handler only new connections."""
    ports: list[int] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            ports.append(self.client_address[1])
            body = self.rfile.read(int(self.headers["content-length"]))
            self.send_response(app.apply(Request(dict(self.headers), body)))
            self.end_headers()
            sleep(0.1)

    server = ThreadingHTTPServer((HOST, app.port), Handler)
    Thread(target=server.serve_forever, daemon=True).start()
    app.callback(server.shutdown)
    app.send(*(f"a{number}" for number in range(1000)))
    app.start_receiver()

    until("a second connection", lambda: len(set(ports)) > 1)
    assert ports.count(ports[0]) > 10
    app.await_applied(len(ports) + 10)
    assert ports[0] not in ports[-5:]


@pytest.mark.alone
def test_slow_receiver_that_is_short_of_cpu_progresses_and_reports_its_lag(app: Application) -> None:
    """The receiver runs for a fiftieth of the time, as under a container's CPU limit."""
    app.serve(app.apply)
    receiver = app.start_receiver()
    await_text(receiver, "/readyz", "200")
    receiver.freeze()
    app.send(*(f"{number % 2000}:{number}" for number in range(20_000)))
    has_ended = Event()

    def throttle() -> None:
        while not has_ended.wait(0.196):
            receiver.thaw()
            sleep(0.004)
            receiver.freeze()
        receiver.thaw()

    Thread(target=throttle, daemon=True).start()
    app.callback(has_ended.set)
    app.await_applied(100, seconds=120)
    assert (metric(receiver, LAG) or 0) > 10_000
