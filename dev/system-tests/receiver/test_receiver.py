"""Tests inbox-receiver, the example handlers, and the checks for consumers outside Rust."""

import json
import os
import ssl
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from threading import Event, Timer
from time import sleep
from typing import Any

import pytest
from batch_format import events_of
from cloudevents.core.bindings.http import HTTPMessage, from_http_event

from harness.application import COMMANDS, HANDLERS, Application, Request, await_text
from harness.credentials import Credentials
from harness.installation import PROGRAMS, admin_page, until
from harness.processes import Process

KAFKA_CONSUMER = f"{sys.executable} {Path(__file__).resolve().parents[3]}/docs/outbox/consumers/consume.py"


@pytest.fixture
def first(app: Application) -> Application:
    """The first application of a chain."""
    return app


def test_slow_outage_of_five_minutes_makes_no_dead_letter(app: Application) -> None:
    """The application refuses connections, and then its proxy answers 502."""
    app.append(1, 300)
    app.run("outbox-publisher --exit-when-drained")
    receiver = app.start_receiver()
    sleep(150)
    is_back = Event()
    app.serve(lambda request: app.apply(request) if is_back.is_set() else 502)
    sleep(150)
    assert "down or overloaded" in admin_page(receiver, "/readyz")
    is_back.set()
    app.await_applied(300)
    assert app.dead_letters() == []


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("batch", ["0", "20"], ids=["single", "batch"])
@pytest.mark.runs_example
def test_slow_chain_applies_each_event_once_and_in_order(first: Application, batch: str) -> None:
    source = first.enter_context(Application(first.supervisor.logs))
    second = first.enter_context(Application(first.supervisor.logs, schema="brew"))
    source.start("outbox-publisher")
    first.start("outbox-publisher")
    python, go = ("python", "go") if batch == "0" else ("python-batch", "go-batch")
    handlers = [first.start(COMMANDS[python], FOLLOW_UP_TOPIC=second.name), second.start(COMMANDS[go])]
    receivers = [app.start_receiver(handler__batch=batch) for app in (first, second)]

    def kill(processes: list[Process]) -> None:
        for process in processes:
            process.kill()
            process.start()

    def freeze(processes: list[Process]) -> None:
        """The freeze outlasts the session timeout of the consumer group."""
        for process in processes:
            process.freeze()
        sleep(15)
        for process in processes:
            process.thaw()

    def restore() -> None:
        """As in the manual, only the application stops. A request in its pool would overtake the lost events."""
        handlers[0].kill()
        first.restore()
        handlers[0].start()

    def database_outage() -> None:
        second.disconnect()
        sleep(10)
        second.allow_connections()

    faults: list[Callable[[], object]] = [
        partial(kill, receivers),
        partial(kill, handlers),
        lambda: [app.start_receiver(handler__batch=batch) for app in (first, second)],
        partial(freeze, receivers),
        partial(freeze, handlers),
        database_outage,
        first.back_up,
        partial(kill, handlers),
        restore,
        partial(kill, receivers),
    ]
    for number, fault in enumerate(faults):
        source.append(number * 1000 + 1, number * 1000 + 1000, first.name)
        second.await_applied(number * 1000 + 50, 120)
        fault()
    for app in (first, second):
        app.await_applied(10_000, 120)
    until("the outbox", lambda: not first.sql("select true from outbox where published_at is null"))
    for app in (first, second):
        until(
            "doctor to pass",
            partial(lambda app: app.try_run(f"{app.receiver()} doctor").returncode == 0, app),
        )
        by_key = partial(sorted, key=lambda number: number % 100)
        assert by_key(map(int, app.applied())) == by_key(range(1, 10_001))
        assert app.dead_letters() == []
    assert second.stored_offsets() > 10_000, "the restore must have replayed follow-up events"


@pytest.mark.parametrize("batch", ["0", "20"], ids=["single", "batch"])
def test_restore_is_replayed_before_the_next_event(app: Application, batch: str) -> None:
    app.serve(lambda request: max(map(app.apply, events_of(request))))
    app.back_up()
    app.start_receiver(handler__batch=batch)
    app.send("a1", "a2")
    until("the offset", lambda: app.stored_offsets() == 2)
    app.restore()
    app.send("a3")
    app.await_applied(3)
    assert app.applied() == ["a1", "a2", "a3"]


def test_success_without_an_id_in_the_inbox_parks_the_event(app: Application) -> None:
    def answer(request: Request) -> int:
        if request.body != b"a1":
            Timer(0.1, app.apply, [request]).start()
        return 200

    app.serve(answer)
    app.send("a1", "a2", "b1")
    receiver = app.start_receiver()
    await_text(receiver, "/readyz", "not in the inbox")
    assert 'reason="no_proof"' in admin_page(receiver, "/metrics")
    app.disconnect()
    await_text(receiver, "/readyz", "unavailable")
    sleep(3)
    app.allow_connections()
    assert "1 event(s) lack proof" in app.doctor(status=1)
    assert sorted(request.body for request in app.requests) == [b"a1", b"a1", b"b1"]
    assert (app.waiting(), app.dead_letters()) == (2, [])
    assert app.requests[-1].headers["ce-id"] in receiver.log_file.read_text()
    advice = admin_page(receiver, "/readyz")
    assert "undo nothing" in advice and f"inbox redrive --all --of {app.name}`" in advice
    assert advice.index("stop every receiver") < advice.index("at least twice, so undo all its effects")
    app.apply(app.requests[-1])
    app.await_applied(3)
    await_text(receiver, "/readyz", "200")
    until("the offset", lambda: app.stored_offsets() == 3)
    assert receiver.stop() == 0


def test_migrate_runs_in_a_handlers_environment(app: Application) -> None:
    app.environment["BREW__HANDLER__TOKEN"] = "a-token"
    app.run("outbox-publisher migrate --inbox")
    app.environment["BREW__RELAI__BATCH_SIZE"] = "1"
    assert app.try_run("outbox-publisher migrate --inbox").returncode != 0


def test_unproved_event_that_another_replica_applied_is_replayed(app: Application) -> None:
    app.serve(lambda request: app.apply(request) if len(app.requests) > 2 else 200)
    app.back_up()
    app.send("a1")
    first = app.start_receiver()
    await_text(first, "/readyz", "not in the inbox")
    first.freeze()
    second = app.start_receiver()
    app.run("brewctl inbox retry --all")
    until("the event", lambda: app.waiting() == 0)
    assert second.stop() == 0
    app.restore()
    first.thaw()
    app.await_applied(1)
    assert app.applied() == ["a1"]


def test_dead_letter_holds_its_key_until_it_is_redriven(app: Application) -> None:
    statuses = {b"a1": 422, b"c1": 307}
    app.serve(lambda request: statuses.get(request.body) or app.apply(request))
    app.send("a1", "a2", "c1")
    app.start_receiver(handler__retry_for_ms="500")
    app.send("b1")
    until("the dead letters", lambda: app.waiting("is_parked") == 2)
    reasons = app.dead_letters()
    assert len(reasons) == 2 and "422" in reasons[0] and "307" in reasons[1], reasons
    assert "2 event(s) are parked" in app.doctor(status=1)
    statuses.clear()
    app.run("brewctl dlq discard --key c --why test")
    app.run("brewctl dlq redrive --all")
    app.send("a3", "c2")
    app.await_applied(5)
    assert sorted(app.applied(), key=lambda event: event[0]) == ["a1", "a2", "a3", "b1", "c2"]


def test_dead_letter_after_a_timeout_always_holds_its_key(app: Application) -> None:
    statuses = {b"a1": 504, b"b1": 400}
    app.serve(lambda request: statuses.get(request.body) or app.apply(request))
    app.send("a1", "a2")
    app.start_receiver(handler__retry_for_ms="500", dead_letters_hold_keys="false")
    until("the dead letter", lambda: app.waiting("is_parked"))
    app.send("b1", "b2")
    app.await_offsets(4)
    until("only a1, a2 and b1 to wait", lambda: app.waiting() == 3)
    assert app.applied() == ["b2"]


def test_requests_are_cloudevents_over_https_with_a_rotating_token(app: Application) -> None:
    credentials = Credentials(app.supervisor.logs / "credentials")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(credentials.cert_file, credentials.key_file)
    app.serve(
        lambda request: app.apply(request) if request.headers["authorization"] == "Bearer new" else 401, tls
    )
    app.handler_url = app.handler_url.replace("http:", "https:")
    app.sql(f"""update outbox_control set binary_payloads = true;
        select outbox_append('a', '{app.name}', '{{"type": "rated"}}', null, '{{"authorization": "a\\r\\nb: é"}}');
        select outbox_append_bytes('a', '{app.name}', bytes) from unnest(array['\\xff01'::bytea, null]) bytes""")
    app.run("outbox-publisher --exit-when-drained")
    app.start_receiver(
        handler__ca_file=credentials.ca_file,
        handler__token="",
        handler__token_file=credentials.write("token", "old"),
    )
    until("a request", lambda: app.requests)
    credentials.write("token", "new")
    app.await_applied(3)

    requests = app.requests[-3:]
    ids = app.sql("select array(select event_id::text from outbox order by id)")
    events = [from_http_event(HTTPMessage(request.headers, request.body)) for request in requests]
    assert [event.get_id() for event in events] == ids
    assert [event.get_data() for event in events] == [{"type": "rated"}, b"\xff\x01", None]
    assert [events[0].get_attributes()[name] for name in ("source", "type", "subject")] == [app.name, "rated", "a"]
    assert events[2].get_extension("tombstone") == "true"
    assert requests[0].headers["kafka-header-authorization"] == "a%0D%0Ab:%20%C3%A9"
    read = """JSON.parse(process.argv[1]).map(message => require("cloudevents").HTTP.toEvent(message))
                  .map(event => event.validate() && event.id).join()"""
    messages = [{"headers": request.headers, "body": request.body.decode("latin-1")} for request in requests]
    printed = subprocess.check_output(
        ["node", "-p", read, json.dumps(messages)], cwd=HANDLERS / "node", text=True
    )
    assert printed.strip().split(",") == ids


def test_records_of_other_producers_are_delivered(app: Application) -> None:
    app.serve(app.apply)
    many: Any = [("id", "1"), ("content-type", "application/cloudevents+json"), *[("x y", "z" * 500)] * 200]
    app.producer.produce(app.name, b"{}", b"\xff\0", headers=many)
    app.producer.produce(app.name, None, None, headers=[("id", "2"), ("traceparent", "\n"), ("", None)])
    app.producer.produce(app.name, b"no id", b"\xfe")
    app.producer.flush()
    app.start_receiver(id_header="id")
    until("the offsets", lambda: app.stored_offsets() == 3)
    assert (len(app.applied()), len(app.dead_letters())) == (2, 1)
    assert app.sql(f"select inbox_accept('{app.name}', '1')") is False
    assert all("cloudevents" not in request.headers.get("content-type", "") for request in app.requests)


def test_receiver_that_cannot_join_its_group_is_not_ready(app: Application) -> None:
    await_text(app.start_receiver(kafka__client__session_timeout_ms="3001"), "/readyz", "session timeout")


def test_discard_stores_the_id_from_any_header(app: Application) -> None:
    app.serve(lambda _: 422)
    app.producer.produce(app.name, b"{}", b"a", headers=[("message-id", "7")])
    app.start_receiver(id_header="message-id")
    until("the dead letter", app.stored_offsets)
    app.run("brewctl dlq discard --all --why test")
    verify = f"brewctl inbox verify --of {app.name}"
    until("the offset", lambda: "1 applied" in app.try_run(f"{verify} --id-header message-id").stdout)
    assert "--id-header" in app.run(verify, status=1)


def test_colliding_serial_ids_are_reported(app: Application) -> None:
    other = f"{app.name}.other"
    app.run(f"brewctl topics --topic {other}")
    app.serve(app.apply)
    app.environment["BREW__ID_HEADER"] = "id"
    both = f"{app.receiver()} --topic {other}"
    receiver = app.start(both)

    def send(topic: str, number: int) -> None:
        app.producer.produce(topic, f"{topic} {number}", b"a", headers=[("id", str(number))])
        app.producer.flush()

    for topic, number in [(app.name, 1), (app.name, 1), (other, 2)]:
        send(topic, number)
    app.await_offsets(3)
    assert "several topics have serial ids" in app.run(f"{both} doctor")

    send(other, 1)
    until("the log", lambda: "have the id 1" in receiver.log_file.read_text())
    assert "alter sequence" in app.run(f"{both} doctor", status=1)


def test_discard_guesses_no_id(app: Application) -> None:
    app.producer.produce(app.name, b"{}", b"a", headers=[("id", "42")])
    app.start_receiver(id_header="message-id")
    until("the dead letter", app.stored_offsets)
    app.run("brewctl dlq discard --all --why test")
    assert app.dead_letters() == []
    assert app.sql("select count(*) from dead_letter_waits") == 0
    assert app.sql(f"select inbox_accept('{app.name}', '42')") is True


def selftest(app: Application, command: list[str], takes_batches: bool = False) -> list[str]:
    """Returns the failed checks."""
    batch = "--batch" if takes_batches else ""
    options = f"inbox selftest --json {batch} --handler {app.handler_url} --table ratings_seen --count".split()
    count = "select count(*) from ratings_seen where id = $1"
    environment = app.environment | {"PATH": os.environ["PATH"]}
    line = [str(PROGRAMS / "brew"), *options, count, "--", *command]
    result = subprocess.run(line, env=environment, capture_output=True, text=True, check=False)
    assert result.stdout, result.stderr
    failed = [check["check"] for check in json.loads(result.stdout) if not check["holds"]]
    assert bool(failed) == bool(result.returncode)
    return failed


@pytest.mark.runs_example
def test_example_handlers_pass_the_selftest(app: Application) -> None:
    failed = {name: selftest(app, command.split(), name.endswith("-batch")) for name, command in COMMANDS.items()}
    assert not any(failed.values()), failed
    app.start(COMMANDS["typescript"])
    assert selftest(app, []) == []
    # Express quotes the path in its error page, so the token appears there.
    app.handler_url += "/misspelled"
    app.environment["BREW__HANDLER__TOKEN"] = "misspelled"
    with pytest.raises(AssertionError, match=r"(?s)Cannot POST /events/\.\.\..*keeps answering 404"):
        selftest(app, [])
    app.sql("drop function inbox_accept")
    with pytest.raises(AssertionError, match="has no inbox"):
        selftest(app, [])


@pytest.mark.runs_example
def test_handler_that_reads_every_documented_header_passes_the_selftest(app: Application) -> None:
    names = ["ce-time", "ce-subject", "ce-source", "ce-type", "kafka-position", "kafka-key", "kafka-header-event-id"]
    reads = f'[request.headers[name] for name in {names}] and request.headers["ce-id"]'
    program = (HANDLERS / "handle.py").read_text()
    assert 'request.headers["ce-id"]' in program
    assert selftest(app, [sys.executable, "-c", program.replace('request.headers["ce-id"]', reads)]) == []


@pytest.mark.runs_example
def test_doctor_shows_the_answer_of_a_handler_that_refuses_its_host_name(app: Application) -> None:
    program = (HANDLERS / "handle.py").read_text()
    assert "app = Flask(__name__)" in program
    script = app.supervisor.logs / "handle.py"
    script.write_text(program.replace("Flask(__name__)", "Flask(__name__); app.config['TRUSTED_HOSTS'] = ['shop']"))
    app.start(f"{sys.executable} {script}")

    until("the warning", lambda: "400 Bad Request" in app.try_run(f"{app.receiver()} doctor").stdout)
    assert "is not trusted" in app.doctor()


@pytest.mark.runs_example
def test_wrong_handlers_fail_the_selftest(app: Application) -> None:
    for right, wrong, check in [
        ("brew.inbox_accept(%s, %s)", "%s::text <> %s", "the id is in the inbox"),
        ("open=True", "open=True, kwargs={'autocommit': True}", "a crash before the effect"),
        (" == (True,)", "", "duplicates are skipped"),
    ]:
        failed = selftest(
            app, [sys.executable, "-c", (HANDLERS / "handle.py").read_text().replace(right, wrong)]
        )
        assert failed == [check], failed


def test_selftest_names_the_answers_of_a_handler_with_another_database(app: Application) -> None:
    other = app.enter_context(Application(app.supervisor.logs))
    other.serve(other.apply)

    output = app.run(
        f"brewctl inbox selftest --handler {other.handler_url} --table ratings_seen --count length($1)*0", status=1
    )

    assert "answered 204 No Content" in output and "the database in --url" in output


def test_dead_letters_are_readable_in_a_terminal(app: Application) -> None:
    app.serve(lambda _: 422)
    app.start_receiver()
    app.send("a1")
    until("the dead letter", lambda: app.waiting("is_parked"))
    [letter] = json.loads(app.run("brewctl dlq list --json"))

    in_terminal = ["script", "--quiet", "--command", f"stty cols 120; {PROGRAMS}/brew dlq list", "/dev/null"]
    environment = app.environment | {"PATH": os.environ["PATH"]}
    table = subprocess.check_output(in_terminal, env=environment, stdin=subprocess.PIPE, text=True)

    print(table)
    assert max(map(len, table.splitlines())) <= 120
    assert letter["topic"] in table and "Unprocessable" in table
    show = f"brewctl dlq show {letter['topic']} {letter['at']} --url {app.url} --of"
    assert "out of milk" in app.run(f"{show} {app.name}")
    assert f"belongs to {app.name}" in app.run(f"{show} other", status=1)


def test_dry_run_needs_a_connector(app: Application) -> None:
    assert app.run("outbox-publisher --dry-run", status=1).startswith("Error: --dry-run needs a connector")


@pytest.mark.runs_example
def test_handler_that_applies_a_whole_batch_again_fails_the_selftest(app: Application) -> None:
    right = "[events[event_id] for (event_id,) in accepted]"
    wrong = (HANDLERS / "handle_batch.py").read_text().replace(right, "list(events.values()) if accepted else []")
    failed = selftest(app, [sys.executable, "-c", wrong], takes_batches=True)
    assert failed == ["a batch mixes applied and new events"]


@pytest.mark.runs_example
def test_writer_is_tested_in_pglite(app: Application) -> None:
    (HANDLERS / "node/outbox.sql").write_text(app.run("outbox-publisher migrate --sql"))
    result = subprocess.run(
        ["npm", "test"], cwd=HANDLERS / "node", capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout


@pytest.mark.runs_example
def test_console_reports_a_kafka_consumer_that_fails_stops_or_is_restored(app: Application) -> None:
    app.run(f"brewctl topics --topic {app.name} --consumer {app.name}")
    app.sql("alter table ratings_seen add check (id <> '0')")
    console = app.start_console()
    app.start("outbox-publisher")
    consumer = app.start(KAFKA_CONSUMER, KAFKA_TOPIC=app.name)
    app.append(0, 0)
    await_text(console, "/", f"{app.name}: new dead letters")

    app.append(1, 10)
    app.await_applied(10)
    await_text(console, "/", "1 member")
    consumer.kill()
    app.append(11, 11)
    await_text(console, "/metrics", f'brew_group_stopped{{group="{app.name}"}} 1')

    app.back_up()
    app.append(12, 29)
    consumer.start()
    verify = f"brewctl inbox verify --of {app.name}"
    until("the offsets", lambda: "29 applied, 0 missing" in app.run(verify))
    consumer.kill()
    app.restore()
    assert "10 applied, 19 missing" in app.run(verify, status=1)
    await_text(console, "/", "events missing from its inbox")
    until("the group to be empty", lambda: app.try_run(f"{verify} --rewind").returncode == 0)
    consumer.start()
    app.await_applied(29)
    assert sorted(map(int, app.applied())) == list(range(1, 30))


def test_console_finds_a_loss_that_a_busy_consumer_has_left_behind(app: Application) -> None:
    app.send(*(f"a{number}" for number in range(4000)))
    app.sql(f"select inbox_accept('{app.name}', 'a' || n) from generate_series(0, 3999) n where n <> 3000")
    app.back_up()
    app.commit_offset(1)
    console = app.start_console()
    gauge = f'brew_group_missing_events{{group="{app.name}"}}'
    await_text(console, "/metrics", f"{gauge} 0")
    console.freeze()
    app.restore()
    app.commit_offset(4000)
    console.thaw()
    until("two more checks", lambda: f"{gauge} 1" in admin_page(console, "/metrics"), 90)

    app.producer.produce(app.name, b"no id", b"a", 0)
    app.producer.flush()
    app.commit_offset(4001)
    assert "1 record(s) have no known id" in app.run(f"brewctl inbox verify --of {app.name}", status=1)


def test_console_exports_no_zero_for_records_without_ids(app: Application) -> None:
    app.sql(f"select inbox_accept('{app.name}', 'other')")
    app.producer.produce(app.name, b"no id", b"a", 0)
    app.producer.flush()
    app.commit_offset(1)
    console = app.start_console()
    await_text(console, "/metrics", "brew_group_lag_records")
    assert "brew_group_missing_events" not in admin_page(console, "/metrics")


def test_console_finds_a_tenant_that_is_added_later(app: Application) -> None:
    app.environment["DATABASE_URL"] += "?schema=tenant_*"
    app.sql("create schema tenant_a")
    app.run("outbox-publisher migrate")
    console = app.start_console()
    await_text(console, "/", "tenant_a")
    app.sql("create schema tenant_b")
    app.run("outbox-publisher migrate")
    app.start("outbox-publisher")
    app.sql("select tenant_b.outbox_append('a', 'misspelt', '1')")
    await_text(console, "/", "1 failed row")
    app.run(f"brewctl outbox redrive 1 --of {app.name}/tenant_b --to-topic {app.name}")
    until("the event", lambda: app.sql("select published_at from tenant_b.outbox"))
