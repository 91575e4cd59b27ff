"""What a watch, `status` and `outbox wait` show around a rename or a replay. Each test plays the consumer itself."""

import json
from contextlib import closing
from datetime import UTC, datetime, timedelta

from confluent_kafka import Consumer, TopicPartition

from harness.application import Application
from harness.installation import admin_page, until
from harness.watching import await_cursors, await_gauge, findings, watch

WAIT = "brewctl outbox wait --timeout 2s"


def accept(app: Application, consumer: str, *events: str) -> None:
    app.database.execute("select inbox_accept_batch(%s, %s)", (consumer, list(events)))


def commit(app: Application, group: str, topic: str, offset: int) -> None:
    with closing(Consumer({"bootstrap.servers": app.environment["KAFKA_BROKERS"], "group.id": group})) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)


def replay(app: Application) -> str:
    since = (datetime.now(UTC) - timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M:%SZ")
    return f"brewctl inbox replay --of {app.name} --since {since} --follow-ups skip --why test"


def test_watch_follows_a_rename_and_the_old_name_disappears(app: Application) -> None:
    new = f"{app.name}-new"
    rename = f"brewctl inbox rename {new} --of {app.name}"
    app.start("outbox-publisher")
    watch(app)
    console = app.start_console()
    app.send("a1", "b1", "c1")
    accept(app, app.name, "a1")
    app.commit_offset(3)
    await_gauge(console, "missing_events", app.name, 2)

    assert "2 missing event(s)" in app.run(rename, status=1)
    app.run("brewctl dlq discard --key b --why obsolete")
    accept(app, app.name, "c1")
    assert f"Created {app.name}.{new}.dlq" in app.run(rename)
    assert app.sql("select consumer_group from inbox_watches") == new

    app.send("a2")
    accept(app, new, "a2")
    commit(app, new, app.name, 4)
    await_cursors(app, 4)
    await_gauge(console, "unchecked", new, 0)
    assert f'group="{app.name}"' not in admin_page(console, "/metrics")
    assert findings(app) == {}
    app.run(WAIT)

    # The old topic's dead letters stay resolved without their events' ids.
    app.run(f"brewctl inbox rename {app.name} --of {new}")
    app.sql("delete from processed_outbox_ids where event_id = inbox_event_uuid('c1')")
    assert app.dead_letters() == []
    assert app.committed_offsets() == 4


def test_record_that_was_dead_lettered_under_the_old_name_is_not_skipped(app: Application) -> None:
    new = f"{app.name}-new"
    app.start("outbox-publisher")
    watch(app)
    app.send("a1")
    accept(app, app.name, "a1")
    app.producer.produce(app.name, "no id", "b", 0)
    added = {"reason": "unreadable", "at": "", "origin": f"{app.name}/0/1", "consumer": app.name}
    letter = {f"dead-letter-{name}": value for name, value in added.items()}
    app.producer.produce(f"{app.name}.{app.name}.dlq", "no id", "b", 0, headers=[*letter.items()])
    app.producer.flush()
    app.commit_offset(2)

    assert "1 open dead letter(s)" in app.run(f"brewctl inbox rename {new} --of {app.name}", status=1)
    app.run("brewctl dlq discard --all --why unreadable")
    app.run(f"brewctl inbox rename {new} --of {app.name}")

    app.start_console()
    await_cursors(app, 2)
    assert findings(app) == {}
    app.run(WAIT)


def test_event_is_still_found_discarded_after_a_rename(app: Application) -> None:
    new = f"{app.name}-new"
    app.start("outbox-publisher")
    app.serve(lambda _: 422)
    receiver = app.start_receiver()
    app.append(1, 1)
    until("the dead letter", lambda: app.waiting("dead_letter_offset is not null"))
    app.run("brewctl inbox discard --all --why obsolete")

    app.run("brewctl inbox pause --why renaming")
    assert f"inbox resume --of {new}" in app.run(f"brewctl inbox rename {new} --of {app.name}")
    until("the receiver to notice", lambda: "was renamed" in admin_page(receiver, "/readyz"))
    assert list(findings(app)) == [f"{new}: paused"]
    assert "renaming" in app.run("brewctl inbox status")
    assert f"{new}: discarded" in app.run("brewctl outbox find c1")


def test_role_without_the_tables_of_changes_still_sees_an_unfinished_one(app: Application) -> None:
    app.start("outbox-publisher")
    app.serve(app.apply)
    app.start_receiver()
    app.append(1, 1)
    app.run("brewctl outbox wait")
    app.sql(f"""create role {app.name};
                grant select on all tables in schema public to {app.name};
                grant select on all sequences in schema public to {app.name};
                revoke all on inbox_replays, inbox_replayed, inbox_renames from {app.name};
                alter database {app.name} set role = {app.name}""")
    app.callback(app.sql, f"alter database {app.name} reset role; drop owned by {app.name}; drop role {app.name}")

    assert app.status()["awaiting_replay"] is None
    assert findings(app) == {}
    app.run("brewctl outbox wait")
    app.run("brewctl audit")

    app.sql(f"insert into inbox_renames (old_name, new_name) values ('{app.name}', 'other')")
    assert list(findings(app)) == ["unfinished rename"]
    assert "inbox rename other" in app.run(WAIT, status=1)
    assert "inbox rename other" in app.run("brewctl inbox status")


def test_wait_fails_on_an_unfinished_replay_and_then_waits_for_each_topic(app: Application) -> None:
    other = f"{app.name}.other"
    app.run(f"brewctl topics --topic {other}")
    app.send("a1", "a2")
    app.producer.produce(other, "b1", "b", 0, headers=[("event-id", "b1")])
    app.producer.flush()
    accept(app, app.name, "a1", "a2", "b1")
    app.commit_offset(2)
    commit(app, app.name, other, 1)

    command = replay(app)
    app.environment["FAILPOINTS"] = "replay-started=return"
    assert app.try_run(command).returncode != 0
    del app.environment["FAILPOINTS"]
    assert "an event is stuck" in app.run("brewctl outbox wait --timeout 10m", status=1)
    assert "unfinished replay" in findings(app)

    app.run(command)
    assert "3 event(s) are not applied again" in app.run("brewctl inbox status")
    assert "not applied again" in app.run(f"brewctl inbox rename {app.name}-new --of {app.name}", status=1)
    assert f"has not finished reading {app.name};" in app.run(WAIT, status=1)

    accept(app, app.name, "a1", "a2")
    app.commit_offset(2)
    assert f"has not finished reading {other};" in app.run(WAIT, status=1)

    accept(app, app.name, "b1")
    commit(app, app.name, other, 1)
    assert "all events are applied" in app.run(WAIT)
    assert "not applied again" not in app.run("brewctl inbox status")
    assert json.loads(app.run("brewctl audit --json"))[0]["action"] == "replay"


def test_watch_finds_nothing_missing_during_a_replay(app: Application) -> None:
    app.start("outbox-publisher")
    watch(app)
    app.start_console()
    app.send("a1", "a2")
    accept(app, app.name, "a1", "a2")
    app.commit_offset(2)
    await_cursors(app, 2)

    app.run(replay(app))
    finished = app.sql("select now()")
    until("a later check", lambda: app.sql("select checked_until from inbox_watches") > finished)
    assert "has not finished reading" in app.run(WAIT, status=1)

    accept(app, app.name, "a1", "a2")
    app.commit_offset(2)
    await_cursors(app, 2)
    app.run(WAIT)
    assert app.sql("select count(*) from dead_letter_decisions") == 0
    assert findings(app) == {}
