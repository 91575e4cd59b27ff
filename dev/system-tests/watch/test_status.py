"""Tests `brewctl status`, and that the console agrees with it."""

import re
import sys
from html import unescape
from pathlib import Path

import pytest

from harness.application import Application, await_text
from harness.installation import admin_page, until
from harness.processes import Process
from harness.watching import await_gauge, findings, watch

KAFKA_CONSUMER = f"{sys.executable} {Path(__file__).resolve().parents[3]}/docs/outbox/consumers/consume.py"


def assert_agreement(app: Application, console: Process, *expected: str) -> None:
    def on_page(path: str, start: str, pattern: str) -> set[str]:
        part = admin_page(console, path).partition(start)[2].partition("</ol>" if "findings" in start else "</div>")[0]
        return {unescape(text).removeprefix(f"{app.name}: ") for text in re.findall(pattern, part)}

    until("the Health page", lambda: on_page("/health", 'id="findings"', "<b>(.*?)</b>") == set(expected))
    assert on_page("/", 'id="attention"', '<a href="[^"]*">(.*?)</a>') == set(expected)
    assert set(findings(app)) == set(expected)


@pytest.mark.runs_example
def test_console_and_status_agree(app: Application) -> None:
    app.run(f"brewctl topics --topic {app.name} --consumer {app.name} --outbox {app.name}")
    console = app.start_console()
    assert_agreement(app, console, "no publisher")

    # Each batch ends with a transaction marker, which must not look like a backlog.
    app.start("outbox-publisher", BREW__SOURCES__DEFAULT__DELIVERY="exactly-once")
    app.start(KAFKA_CONSUMER, KAFKA_TOPIC=app.name)
    app.append(1, 50)
    app.await_applied(50)
    assert_agreement(app, console, "not watched")

    watch(app)
    await_text(console, "/health", "No outbox or consumer needs attention")
    assert "1 outbox(es), 1 consumer(s): nothing needs attention" in app.run("brewctl status")

    app.run("brewctl outbox pause")
    assert_agreement(app, console, "paused")
    assert "next: brewctl outbox status\n" in app.run("brewctl status", status=1)


@pytest.mark.runs_example
def test_stuck_consumer_is_found_in_one_run(app: Application) -> None:
    app.start("outbox-publisher")
    app.start(KAFKA_CONSUMER, KAFKA_TOPIC=app.name)
    app.append(1, 50)
    app.await_applied(50)

    with app.database.transaction():
        app.sql("lock table ratings_seen")
        app.producer.produce(app.name, b'{"id": "b"}', b"b", 0, headers=[("event-id", "b")])
        app.producer.flush()
        assert "not consuming" in findings(app)


def test_missing_event_comes_first_with_its_original_position(app: Application) -> None:
    watch(app)
    app.start("outbox-publisher")
    console = app.start_console()
    app.send("a1")
    app.commit_offset(1)

    assert_agreement(app, console, "events missing from its inbox", "1 dead letter")
    pipeline = admin_page(console, "/")
    assert "<dt>Missing</dt><dd>1</dd>" in pipeline
    assert pipeline.index("<h2>Consumers") < pipeline.index("<h2>Outboxes")
    assert f"First published at {app.name}/0/0" in admin_page(console, "/failures")


def test_unreachable_servers_are_unchecked(app: Application) -> None:
    assert findings(app, "--url postgres://nobody@127.0.0.1:1/gone")["gone: unreachable"]["level"] == "unchecked"

    watch(app)
    app.environment["BREW_INBOX_URL"] = "postgres://nobody@127.0.0.1:1/gone"
    await_gauge(app.start_console(), "unchecked", "(unknown)", 1)

    app.environment["KAFKA_BROKERS"] = "127.0.0.1:1"
    assert findings(app)["consumers not fully checked"]["level"] == "unchecked"


def test_other_group_name_and_several_inboxes_are_unchecked(app: Application) -> None:
    other = app.enter_context(Application(app.supervisor.logs))
    app.sql("select inbox_accept('renamed', 'a1')")
    watch(app)
    other.sql(f"select inbox_accept('{app.name}', 'a1')")
    app.send("a1")
    app.commit_offset(1)

    app.environment["BREW_INBOX_URL"] = other.url
    console = app.start_console()
    for name in [app.name, "renamed"]:
        await_gauge(console, "unchecked", name, 1)
    assert "brew_group_missing_events" not in admin_page(console, "/metrics")

    found = findings(app)
    assert "several inboxes" in found["unchecked"]["detail"]
    assert "--group" in app.run(found["renamed: unchecked"]["command"])
    assert app.sql("select checked_until from inbox_watches") is None


def test_gaps_with_one_cause_share_a_sentence(app: Application) -> None:
    watch(app)
    for partition in range(3):
        app.producer.produce(app.name, b"no id", b"a", partition)
        app.producer.flush()
        app.commit_offset(1, partition)
    console = app.start_console()

    await_text(console, "/", f"{app.name}/2, from")
    assert admin_page(console, "/").count("lack the id header") == 1


def test_emptied_inbox_does_not_look_like_a_late_start(app: Application) -> None:
    app.send("a1", "a2", "a3")
    app.sql(f"select inbox_accept_batch('{app.name}', '{{a1, a2, a3}}')")
    app.commit_offset(3)
    console = app.start_console()
    await_gauge(console, "missing_events", app.name, 0)

    app.send("a4")
    app.sql(f"delete from processed_outbox_ids; select inbox_accept('{app.name}', 'a4')")
    app.commit_offset(4)
    await_gauge(console, "missing_events", app.name, 3)
