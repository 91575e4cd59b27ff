"""Tests `brewctl inbox watch`. Each test plays the consumer itself, by storing ids and committing offsets."""

import json
from contextlib import closing
from time import sleep
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
)

from harness.application import Application
from harness.installation import admin_page, until
from harness.watching import await_cursors, await_gauge, findings, watch, watch_status

REDRIVE = "brewctl dlq redrive --all"


def accept(app: Application, *events: str) -> None:
    app.database.execute("select inbox_accept_batch(%s, %s)", (app.name, list(events)))


def letters(app: Application) -> list[str]:
    """The positions of the records that have an unresolved dead letter."""
    listed = json.loads(app.run(f"brewctl dlq list --json --of {app.name}"))
    return [letter["from"].removeprefix(f"{app.name}/") for letter in listed]


def delete_before(app: Application, topic: str, offset: int, partitions: int = 1) -> None:
    wanted = [TopicPartition(topic, partition, offset) for partition in range(partitions)]
    for result in app.admin.delete_records(wanted).values():
        result.result()


def set_topic(app: Application, topic: str, name: str, value: str) -> None:
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource("topic", topic, incremental_configs=[entry])
    app.admin.incremental_alter_configs([resource])[resource].result()


def test_skipped_event_is_missing_until_it_is_applied_or_discarded(app: Application) -> None:
    watch(app)
    console = app.start_console()
    app.send("a1", "a2", "a2", "b1", "a3", "c1")
    accept(app, "a1", "a3")
    app.commit_offset(6)

    await_gauge(console, "missing_events", app.name, 3)
    assert letters(app) == ["0/1", "0/3", "0/5"]
    assert "key b, at" in app.run("brewctl inbox status")
    assert "The consumer skipped the event" in admin_page(console, "/failures")
    report = app.run(f"brewctl inbox verify --of {app.name}", status=1)
    assert "2 applied, 4 missing" in report and f"dlq list --of {app.name}" in report

    app.run("brewctl dlq discard --key c --why obsolete")
    app.run("brewctl dlq redrive --key b")
    assert "--out-of-order" in app.run(f"{REDRIVE} --force", status=1)
    app.run(f"{REDRIVE} --out-of-order")
    assert letters(app) == []
    await_gauge(console, "missing_events", app.name, 2)

    # The consumer skips one of the copies too.
    accept(app, "b1")
    app.commit_offset(8)
    until("the second dead letter", lambda: letters(app) == ["0/7"])
    accept(app, "a2")
    await_gauge(console, "missing_events", app.name, 0)
    await_gauge(console, "dead_letters", app.name, 0)
    until("the rows to go", lambda: app.sql("select count(*) from inbox_missing") == 0)


def test_events_page_and_find_call_a_missing_event_skipped(app: Application) -> None:
    watch(app)
    console = app.start_console()
    app.append(1, 1)
    published = app.run("outbox-publisher --exit-when-drained --print-records")
    app.commit_offset(1, partition=int(published.split("partition=")[1].split()[0]))

    until("the page", lambda: 'data-state="skipped"' in admin_page(console, "/browse"))
    assert f"{app.name}: skipped" in app.run("brewctl outbox find c1")
    assert '"outcome": "dead-lettered"' in app.run("brewctl outbox find c1 --json")


def test_console_and_compaction_refuse_an_old_event(app: Application) -> None:
    watch(app)
    console = app.start_console()
    app.send("a1", "a2")
    accept(app, "a2")
    app.commit_offset(2)
    await_gauge(console, "dead_letters", app.name, 1)

    target = json.loads(admin_page(console, "/api/v1/failures")[4:])["dead_letters"][0]["failures"][0]["target"]
    form = f"action=redrive&dead-letter={target['id']}+{target['source']}"
    assert "--out-of-order" in admin_page(console, "/actions/confirm", form)
    set_topic(app, app.name, "cleanup.policy", "compact")
    until("the refusal", lambda: "is compacted" in app.try_run(f"{REDRIVE} --out-of-order --dry-run").stdout)


def test_innocent_records_get_no_dead_letter(app: Application) -> None:
    app.send("old1", "old2")
    app.commit_offset(2)
    assert "--new-inbox" in watch(app, status=1)
    assert "just adopted the inbox" in watch(app, "--ignore-type noise --new-inbox", delay="8s")
    console = app.start_console()

    app.producer.produce(app.name, b"", b"n", 0, headers=[("event-id", "n1"), ("event-type", "noise")])
    app.send("a1", "a1", "slow1", "own1", "unread1")
    own_letter: Any = {
        "dead-letter-consumer": app.name,
        "event-id": "own1",
        "dead-letter-origin": f"{app.name}/0/6",
        "dead-letter-reason": "unreadable",
        "dead-letter-at": "2026-01-01T00:00:00Z",
        "traceparent": "appended",
    }
    app.producer.produce(f"{app.name}.{app.name}.dlq", b"own1", b"o", headers=own_letter)
    app.producer.flush()
    accept(app, "a1")
    await_gauge(console, "unchecked", app.name, 0)
    with app.database.transaction():
        accept(app, "slow1")
        app.commit_offset(7)
        sleep(5)

    await_cursors(app, 7)
    assert letters(app) == ["0/6"]
    assert (watch_status(app)["missing"], watch_status(app)["unchecked"]) == (0, None)


def test_registering_again_moves_no_cursor(app: Application) -> None:
    watch(app)
    app.send("a1", "a2")
    accept(app, "a2")
    app.commit_offset(2)
    watch(app, "--ignore-type noise")

    await_gauge(app.start_console(), "missing_events", app.name, 1)
    app.run("brewctl inbox unwatch --why test")
    assert app.sql("select count(*) from inbox_cursors") == 0
    assert "unwatch" in app.run("brewctl audit")


def test_registration_refuses_what_it_cannot_check(app: Application) -> None:
    app.send("a1")
    accept(app, "topic:a1")
    app.commit_offset(1)

    assert "must pass the unchanged header" in watch(app, status=1)
    assert "pass --id-header" in watch(app, "--id-header other", status=1)
    assert "missing.topic" in watch(app, "--topic missing.topic", status=1)
    assert "--delay" in watch(app, delay="2d", status=1)
    app.start_receiver()
    until("the receiver", lambda: app.sql("table inbox_consumers"))
    assert "needs no watch" in watch(app, status=1)
    assert app.sql("select count(*) from inbox_watches") == 0


def test_stopped_checker_is_unchecked(app: Application) -> None:
    watch(app)
    assert "no console has checked it yet" in findings(app)["unchecked"]["detail"]
    console = app.start_console()
    await_gauge(console, "unchecked", app.name, 0)

    # The console keeps running, but its checker cannot finish a round.
    with app.database.transaction():
        app.sql("select from inbox_watches for update")
        await_gauge(console, "unchecked", app.name, 1)
        assert "brew_group_missing_events" not in admin_page(console, "/metrics")
        console.kill()
    until("the finding", lambda: "the console is stopped" in str(findings(app)))

    console.start()
    await_gauge(console, "unchecked", app.name, 0)


def test_records_that_cannot_be_judged_are_unchecked_until_that_is_accepted(app: Application) -> None:
    watch(app)
    app.send("a1", "a2", "a3")
    accept(app, "a3")
    app.commit_offset(3)
    delete_before(app, app.name, 2)
    console = app.start_console()

    def accept_gap(reason: str, offset: int) -> None:
        await_cursors(app, offset)
        await_gauge(console, "unchecked", app.name, 1)
        assert reason in findings(app)["unchecked"]["detail"]
        app.run("brewctl inbox accept-gap --why test")
        await_gauge(console, "unchecked", app.name, 0)

    accept_gap("Kafka deleted records", 3)

    app.producer.produce(app.name, b"no id", b"a", 0)
    app.producer.flush()
    app.commit_offset(4)
    accept_gap("lack the id header", 4)

    console.kill()
    app.send("pruned1", "a4")
    app.sql("delete from processed_outbox_ids")
    accept(app, "a4")
    app.commit_offset(6)
    app.sql("update inbox_watches set checked_until = now() - interval '40 days'")
    console.start()
    accept_gap("may have pruned", 6)
    assert letters(app) == []


def test_partitions_without_an_offset_are_unchecked_and_new_ones_start_at_their_beginning(app: Application) -> None:
    watch(app)
    console = app.start_console()
    app.admin.create_partitions([NewPartitions(app.name, 7)])[app.name].result()
    until("the partition", lambda: len(app.producer.list_topics(app.name).topics[app.name].partitions) == 7)
    app.send("a1", partition=6)
    until("the report", lambda: "has no offset in" in str(watch_status(app)["unchecked"]))
    await_gauge(console, "unchecked", app.name, 1)

    app.commit_offset(1, partition=6)
    await_gauge(console, "missing_events", app.name, 1)
    await_gauge(console, "unchecked", app.name, 0)


@pytest.mark.parametrize("applied", [["a1", "a2"], ["a2"]], ids=["all", "some"])
def test_backlog_of_a_new_group_is_compared_but_not_dead_lettered(app: Application, applied: list[str]) -> None:
    app.send("a1", "a2")
    watch(app)
    accept(app, *applied)
    app.commit_offset(2)
    app.start_console()

    await_cursors(app, 2)
    assert ("before the registration" in str(watch_status(app)["unchecked"])) == (len(applied) == 1)
    assert letters(app) == []


def test_topic_that_the_watch_lacks_is_unchecked(app: Application) -> None:
    other = f"{app.name}.other"
    app.run(f"brewctl topics --topic {other}")
    watch(app)
    app.producer.produce(other, b"", b"a", 0, headers=[("event-id", "a1")])
    app.producer.flush()
    settings = {"bootstrap.servers": app.environment["KAFKA_BROKERS"], "auto.offset.reset": "earliest"}
    member = app.enter_context(closing(Consumer(settings | {"group.id": app.name})))
    member.subscribe([app.name, other])
    until("the record", lambda: member.poll(1) is not None)
    member.commit(asynchronous=False)

    app.start_console()
    until("the report", lambda: f"also reads {other}" in str(watch_status(app)["unchecked"]))
    assert f"{other}/0/0" in app.run("brewctl outbox wait")
    assert f"{other}/0/0" in app.run(f"brewctl inbox verify --of {app.name}", status=1)


def test_expired_transaction_markers_are_no_gap(app: Application) -> None:
    watch(app)
    producer = Producer({"bootstrap.servers": app.environment["KAFKA_BROKERS"], "transactional.id": app.name})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(app.name, b"", b"a", 0, headers=[("event-id", "a1")])
    producer.commit_transaction()
    accept(app, "a1")
    app.commit_offset(1)
    app.start_console()
    await_cursors(app, 2)

    delete_before(app, app.name, 2)
    deleted_at = app.sql("select now()")
    until("a later check", lambda: app.sql("select checked_until from inbox_watches") > deleted_at)
    assert watch_status(app)["unchecked"] is None


def test_restore_stops_the_check_at_a_thousand_events_until_a_rewind(app: Application) -> None:
    events = [f"e{number}" for number in range(1500)]
    watch(app)
    app.back_up()
    console = app.start_console()
    app.send(*events)
    accept(app, *events)
    app.commit_offset(1500)
    await_cursors(app, 1500)

    app.restore()
    await_gauge(console, "missing_events", app.name, 1000)
    until("the advice", lambda: "rewind its group" in str(watch_status(app)["unchecked"]))
    assert app.sql("select sum(next_offset) from inbox_cursors") == 1000
    assert "0 applied, 1500 missing" in app.run(f"brewctl inbox verify --of {app.name} --rewind")

    accept(app, *events)
    app.commit_offset(1500)
    await_cursors(app, 1500)
    await_gauge(console, "missing_events", app.name, 0)
    await_gauge(console, "unchecked", app.name, 0)
    assert letters(app) == []


def test_expiring_dead_letter_fails_doctor_and_ends_no_alert(app: Application) -> None:
    dead_letters = f"{app.name}.{app.name}.dlq"
    watch(app)
    console = app.start_console()
    app.send("a1")
    app.commit_offset(1)
    await_gauge(console, "missing_events", app.name, 1)
    assert f"{dead_letters} retains" in app.try_run("brewctl doctor").stdout

    set_topic(app, dead_letters, "retention.ms", "3600000")
    until("the problem", lambda: "within three days" in app.run("brewctl doctor", status=1))

    delete_before(app, dead_letters, -1, partitions=6)
    await_gauge(console, "dead_letters", app.name, 0)
    await_gauge(console, "missing_events", app.name, 1)
    app.sql("select inbox_accept(consumer, event_id::text) from inbox_missing")
    await_gauge(console, "missing_events", app.name, 0)


def test_operator_role_registers_and_checks_a_consumer_with_another_group(app: Application) -> None:
    app.sql(f"create role {app.name} login password 'operator'")
    app.run(f"brewctl migrate --inbox --no-outbox --operator-role {app.name}")
    url = f"{app.url}?user={app.name}&password=operator"
    # The chart's Job has only these variables.
    brokers = app.environment["KAFKA_BROKERS"]
    usual = app.environment
    app.environment = {"BREW__SOURCES__INBOX__URL": url, "BREW__KAFKA__BROKERS": brokers}
    app.run(f"brewctl inbox watch --of billing --group {app.name} --topic {app.name} --delay 1s")

    app.environment = usual | {"DATABASE_URL": url}
    app.send("a1")
    app.commit_offset(1)
    console = app.start_console()
    await_gauge(console, "missing_events", "billing", 1)
    app.run("brewctl dlq discard --all --why test")
    await_gauge(console, "missing_events", "billing", 0)


def test_verify_does_not_judge_events_from_before_the_inbox(app: Application) -> None:
    verify = f"brewctl inbox verify --of {app.name}"
    app.send("a1", "a2", "a3", "a4", "a5")
    app.commit_offset(5)
    assert "5 not judged" in app.run(f"{verify} --rewind", status=1)

    # An old dead letter that is resolved now must not make its successors look skipped.
    accept(app, "a2")
    app.send("a6", "b7", "a8")
    accept(app, "a6", "a8")
    app.commit_offset(8)
    output = app.run(verify, status=1)
    skipped = app.sql("select inbox_event_uuid('b7')")
    assert "3 applied, 1 missing" in output and f"event {skipped}, key b, at {app.name}/0/6" in output
    assert "3 applied, 5 missing" in app.run(f"{verify} --since 1h", status=1)

    app.run(f"{verify} --rewind", status=1)
    assert "2 applied, 0 missing" in app.run(verify, status=1)
    accept(app, "b7")
    app.commit_offset(8)
    watch(app)
    assert "not judged" not in app.run(verify, status=1)
    app.run(f"brewctl inbox accept-gap --of {app.name} --why older")
    app.run(verify)


def test_watch_does_not_hide_an_old_loss(app: Application) -> None:
    verify = f"brewctl inbox verify --of {app.name}"
    events = [f"a{number}" for number in range(2600)]
    accept(app, events[0], *events[2:])
    app.send(*events)
    app.commit_offset(len(events))
    assert "2599 applied, 1 missing" in app.run(verify, status=1)

    watch(app)
    output = app.run(verify, status=1)
    assert "2599 applied, 1 missing" in output and "dlq list" not in output


def test_healed_dead_letter_stays_resolved_after_its_id_is_pruned(app: Application) -> None:
    watch(app)
    app.start_console()
    app.send("a1", "b1")
    app.commit_offset(2)
    until("the dead letters", lambda: len(letters(app)) == 2)
    accept(app, "a1")
    until("the checker", lambda: app.sql("select count(*) from inbox_missing") == 1)

    app.sql("delete from processed_outbox_ids")
    assert letters(app) == ["0/1"]


def test_redrive_of_a_dead_letter_older_than_the_inbox_needs_a_flag(app: Application) -> None:
    watch(app)
    console = app.start_console()
    app.send("a1")
    app.commit_offset(1)
    until("the dead letter", lambda: letters(app))
    console.kill()

    # An earlier version has forgotten the healed event, and the consumer has pruned its id.
    app.sql("delete from inbox_missing")
    accept(app, "b1")
    assert "--even-if-pruned" in app.run(REDRIVE, status=1)
    app.run(f"{REDRIVE} --even-if-pruned")


def test_wait_names_a_skipped_event(app: Application) -> None:
    wait = "brewctl outbox wait --timeout 2s"
    app.send("a1", "b1")
    accept(app, "a1")
    app.commit_offset(2)
    output = app.run(wait)
    assert f"key b, at {app.name}/0/1" in output and "applied" not in output

    watch(app)
    assert "from before the registration are missing" in app.run(wait, status=1)
    app.run("brewctl inbox accept-gap --why test")
    assert "all events are applied" in app.run(wait)
    app.send("c1")
    app.commit_offset(3)
    assert f"key c, at {app.name}/0/2" in app.run(wait, status=1)

    await_gauge(app.start_console(), "missing_events", app.name, 1)
    assert "has skipped event" in app.run("brewctl outbox wait --timeout 1h", status=1)


def test_wait_warns_if_it_compares_only_the_newest_records(app: Application) -> None:
    events = [f"a{number}" for number in range(10_001)]
    app.send(*events)
    accept(app, *events[1:])
    app.commit_offset(len(events))

    output = app.run("brewctl outbox wait")
    assert "only the newest records" in output and "all events are applied" not in output


def test_dlq_finds_headers_by_name_and_reports_other_records(app: Application) -> None:
    accept(app, "known")
    app.run(f"brewctl topics --topic {app.name} --consumer {app.name}")
    headers: Any = [
        ("dead-letter-origin", f"{app.name}/0/0"),
        ("dead-letter-reason", "unreadable"),
        ("nothing", None),
        ("dead-letter-at", "2026-01-01T00:00:00Z"),
        ("dead-letter-consumer", app.name),
        ("traceparent", "appended"),
        ("event-id", "a1"),
    ]
    app.producer.produce(f"{app.name}.{app.name}.dlq", b"a1", b"a", headers=headers)
    app.producer.produce(f"{app.name}.{app.name}.dlq", b"foreign", b"b")
    app.producer.flush()

    output = app.run("brewctl dlq list")
    assert "unreadable" in output and "ignored 1 record(s)" in output
    app.run(f"{REDRIVE} --even-if-pruned")
    app.serve(app.apply)
    app.start_receiver()
    app.await_applied(1)
    assert app.requests[0].headers["traceparent"] == "appended"
