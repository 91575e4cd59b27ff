"""Tests that the receiver checks its position, and that it works in unusual installations."""

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlparse

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)
from confluent_kafka.cimpl import NewPartitions, NewTopic

from harness.application import Application, await_text, metric
from harness.installation import admin_page, until
from harness.network import HOST, free_port
from harness.processes import Process


def events(first: int, last: int) -> list[str]:
    return [f"a{number}" for number in range(first, last + 1)]


def consume_ten(app: Application, **environment: str) -> Process:
    app.serve(lambda request: 422 if request.body == b"x1" else app.apply(request))
    app.send(*events(1, 10))
    receiver = app.start(app.receiver(), **environment)
    app.await_offsets(10)
    return receiver


def delete_before(app: Application, offset: int) -> None:
    for result in app.admin.delete_records([TopicPartition(app.name, 0, offset)]).values():
        result.result()


def configure_topic(app: Application, name: str, value: str) -> None:
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    topic = ConfigResource(ResourceType.TOPIC, app.name, incremental_configs=[entry])
    app.admin.incremental_alter_configs([topic])[topic].result()


@pytest.mark.parametrize("state", ["stopped", "paused"])
def test_expired_records_are_a_gap_until_it_is_accepted(app: Application, state: str) -> None:
    receiver = consume_ten(app)
    if state == "stopped":
        receiver.stop()
    else:
        app.run("brewctl inbox pause")
        until("the pause", lambda: metric(receiver, "brew_consumer_paused"))
        assert "paused" in app.doctor(status=1)
    app.send(*events(11, 30))
    delete_before(app, 20)
    assert "deleted" in app.doctor(status=1)

    if state == "stopped":
        receiver.start()
    else:
        app.run("brewctl inbox resume")
    app.await_offsets(30)
    assert app.applied() == events(1, 10) + events(21, 30)
    assert "10 to 19" in app.run(f"brewctl inbox verify --of {app.name}", status=1)
    until("the alert's condition", lambda: metric(receiver, "brew_consumer_gaps"))

    app.run("brewctl inbox accept-gap --why test")
    app.doctor()


@pytest.mark.parametrize("state", ["frozen", "between_surveys"])
def test_recreated_topic_is_read_from_its_start_behind_the_waiting_events(app: Application, state: str) -> None:
    # With these, a paused member misses the deletion, and fetches from the new topic before a survey has shown it.
    late_news = {
        "FAILPOINTS": "partitions-surveyed=sleep(3000)",
        "BREW__KAFKA__CLIENT__TOPIC_METADATA_REFRESH_INTERVAL_MS": "600000",
    }
    receiver = consume_ten(app) if state == "frozen" else consume_ten(app, **late_news)
    app.send("x1", "x2")
    app.await_offsets(12)

    if state == "frozen":
        receiver.freeze()
    else:
        app.run("brewctl inbox pause")
        until("the pause", lambda: metric(receiver, "brew_consumer_paused"))
    app.admin.delete_topics([app.name])[app.name].result()
    until("the deletion", lambda: app.name not in app.admin.list_topics(timeout=5).topics)
    app.admin.create_topics([NewTopic(app.name, 6)])[app.name].result()
    app.producer = Producer({"bootstrap.servers": app.environment["KAFKA_BROKERS"], "enable.idempotence": True})
    app.send("x3", *events(11, 30))
    receiver.thaw()
    app.sql("update inbox_consumers set is_paused = false")
    app.await_applied(30)
    assert "recreated" in app.doctor(status=1)

    app.run("brewctl inbox skip --all --why test")
    app.await_applied(32)
    assert app.applied() == [*events(1, 30), "x2", "x3"]


def test_database_replaces_expired_offsets_and_yields_to_a_reset(app: Application) -> None:
    receiver = consume_ten(app)
    receiver.stop()
    app.sql("delete from processed_outbox_ids")
    app.admin.delete_consumer_groups([app.name])[app.name].result()
    app.send("a11")
    receiver.start()
    app.await_offsets(11)
    assert app.applied() == events(1, 11)

    receiver.stop()
    app.commit_offset(9)
    receiver.start()
    app.await_applied(12)
    assert app.applied() == [*events(1, 11), "a10"]


def test_start_time_also_holds_after_a_restore(app: Application) -> None:
    app.serve(app.apply)
    app.send("a1")
    app.back_up()
    start = datetime.now(UTC).isoformat()
    app.send("a2")
    assert "--start-from" in app.run(f"{app.receiver()} --start-from 2h", status=1)

    app.start(f"{app.receiver()} --start-from {start}")
    app.await_offsets(2)
    app.restore()
    app.await_offsets(2)
    assert [request.body for request in app.requests] == [b"a2", b"a2"]


@pytest.mark.parametrize(
    ("days", "retention_bytes", "is_gap"), [(90, "-1", True), (1, "1000000000", True), (1, "-1", False)]
)
def test_start_time_is_a_gap_if_its_records_may_have_expired(
    app: Application, days: int, retention_bytes: str, is_gap: bool
) -> None:
    configure_topic(app, "retention.ms", str(7 * 86_400_000))
    configure_topic(app, "retention.bytes", retention_bytes)
    app.serve(app.apply)
    app.send(*events(1, 3))
    app.send("b1", partition=1)
    delete_before(app, 2)

    start = (datetime.now(UTC) - timedelta(days=days)).strftime("%Y-%m-%dT%H:%M:%SZ")
    receiver = app.start(f"{app.receiver()} --start-from {start}")
    app.await_offsets(4)
    assert sorted(app.applied()) == ["a3", "b1"]
    if is_gap:
        [gap] = app.status()["gaps"]
        assert gap.startswith(f"{app.name}/0: Kafka has deleted any records from the start time {start} until 20")
        assert gap in app.doctor(status=1)

        app.run("brewctl inbox accept-gap --why test")
        receiver.stop()
        receiver.start()
        app.send("a4")
        app.await_offsets(5)
    assert app.status()["gaps"] == []


def test_pruning_respects_the_consumers_other_topics(app: Application) -> None:
    archive = f"{app.name}.archive"
    app.admin.create_topics([NewTopic(archive, 1, config={"retention.ms": "-1"})])[archive].result()
    app.serve(app.apply)
    app.producer.produce(archive, "a1", "a", headers=[("event-id", "a1")])
    app.start(app.receiver().replace(f"--topic {app.name}", f"--topic {archive}"))
    app.await_offsets(1)
    app.sql("update processed_outbox_ids set processed_at = now() - interval '1 year'")

    log = app.start_receiver(inbox__prune_every_ms="200").log_file
    until("the pruner", lambda: "is not pruned" in log.read_text() or "pruned old" in log.read_text())
    assert app.sql("select count(*) from processed_outbox_ids") == 1


def test_inbox_that_cannot_be_pruned_is_reported(app: Application) -> None:
    def set_retention(days: int) -> None:
        configure_topic(app, "retention.ms", str(days * 86_400_000))

    app.serve(app.apply)
    app.send("a1")
    receiver = app.start_receiver(inbox__prune_every_ms="200")
    console = app.start_console()
    app.await_offsets(1)

    set_retention(days=30)
    until("the alert", lambda: metric(receiver, "brew_consumer_pruning_failing", "topic_retention") == 1)
    await_text(console, "/", "raise inbox.retention_ms")
    assert "raise inbox.retention_ms" in app.doctor()
    assert "raise inbox.retention_ms" in app.run("brewctl inbox status")

    set_retention(days=7)
    until("the end of the alert", lambda: metric(receiver, "brew_consumer_pruning_failing", "topic_retention") == 0)
    until("doctor's warning to end", lambda: "not pruned" not in app.doctor())


def test_second_database_with_the_same_consumer_is_reported(app: Application) -> None:
    other = app.enter_context(Application(app.supervisor.logs))
    other.name = app.name
    for tenant in (app, other):
        tenant.serve(tenant.apply)
    receiver = app.start_receiver()
    until("the first member", lambda: app.assignments() == [6])

    # A starting receiver waits for the other database's member, but a running one joins again without a check.
    receiver.freeze()
    until("the end of its session", lambda: app.assignments() == [])
    other.start_receiver()
    until("the second member", lambda: app.assignments() == [6])
    receiver.thaw()
    until("both members", lambda: app.assignments() == [3, 3])

    for partition in range(6):
        app.send(f"a{partition}:", partition=partition)
    await_text(receiver, "/metrics", "other_database")
    assert "another database" in other.doctor(status=1)


def test_new_partition_is_read_and_a_marker_is_neither_lag_nor_gap(app: Application) -> None:
    receiver = consume_ten(app)
    app.admin.create_partitions([NewPartitions(app.name, 7)])[app.name].result()
    app.producer = Producer({"bootstrap.servers": app.environment["KAFKA_BROKERS"], "transactional.id": app.name})
    app.producer.init_transactions()
    app.producer.begin_transaction()
    app.send("a11")
    app.send("b1", partition=6)
    app.producer.commit_transaction()

    app.await_applied(12)
    app.await_offsets(14)
    until("no lag", lambda: metric(receiver, "brew_consumer_lag_records") == 0)
    delete_before(app, 12)
    app.doctor()


def test_keys_that_swap_partitions_pass_a_cut_on_transaction_markers(app: Application) -> None:
    app.producer = Producer({"bootstrap.servers": app.environment["KAFKA_BROKERS"], "transactional.id": app.name})
    app.producer.init_transactions()
    for event, partition, end_transaction in [
        ("a1", 0, app.producer.commit_transaction),
        ("b1", 1, app.producer.commit_transaction),
        ("x1", 0, app.producer.abort_transaction),
    ]:
        app.producer.begin_transaction()
        app.send(event, partition=partition)
        end_transaction()

    # Each partition pauses just after the marker for which the other one waits. Partition 2 is empty.
    app.producer.begin_transaction()
    for event, partition, after in [("a2", 1, ";6;0:4"), ("b2", 0, ";6;1:2,2:99")]:
        app.producer.produce(app.name, event, event[0], partition, headers={"event-id": event, "outbox-after": after})
    app.producer.commit_transaction()

    app.serve(app.apply)
    app.start_receiver()
    app.await_applied(4)
    assert sorted(app.applied(), key=lambda event: event[0]) == ["a1", "a2", "b1", "b2"]


def test_receiver_works_behind_a_transaction_pooler(app: Application) -> None:
    server = urlparse(app.url)
    port = free_port()
    folder = Path(app.enter_context(TemporaryDirectory()))
    folder.chmod(0o755)
    (folder / "pgbouncer.ini").write_text(f"""[databases]
        * = host={server.hostname} port={server.port} user={server.username} password={server.password or "none"}
        [pgbouncer]
        listen_addr = {HOST}
        listen_port = {port}
        unix_socket_dir =
        auth_type = any
        pool_mode = transaction
        server_reset_query_always = 1
    """)
    app.start(f"/usr/sbin/pgbouncer {'--user nobody' if os.geteuid() == 0 else ''} {folder}/pgbouncer.ini")

    app.serve(lambda request: app.apply(request) if len(app.requests) > 3 else 500)
    app.send(*events(1, 40))
    pooled = app.url.replace(f":{server.port}/", f":{port}/")
    receiver = app.start_receiver(database__url=pooled, inbox__prune_every_ms="500")
    app.await_applied(40)
    await_text(receiver, "/readyz", "200")

    app.sql("update processed_outbox_ids set processed_at = now() - interval '1 year'")
    until("the pruner", lambda: app.sql("select count(*) from processed_outbox_ids") == 0)
    assert app.applied() == events(1, 40)

    app.start_receiver(database__url=pooled)
    until("both members", lambda: app.assignments() == [3, 3])


def test_key_that_the_encoding_cannot_hold_stops_nothing(app: Application) -> None:
    app.on_server(f"create database {app.name}_backup template template0 encoding 'WIN1252' locale 'C'")
    app.restore()
    app.run("outbox-publisher migrate --inbox --no-outbox")
    app.sql("create table ratings_seen (id text, n serial)")

    app.serve(lambda request: app.apply(request) if len(app.requests) > 3 else 500)
    for event in events(1, 3):
        app.producer.produce(app.name, event, "☕", headers=[("event-id", event)])
    app.start_receiver()
    app.await_applied(3)
    assert app.applied() == events(1, 3)


def test_console_finds_a_member_with_the_new_group_protocol(app: Application) -> None:
    app.run(f"brewctl topics --topic {app.name} --consumer {app.name}")
    app.sql(f"select inbox_accept('{app.name}', 'a1')")
    app.send("a1")
    app.commit_offset(1)
    member = Consumer(
        {"bootstrap.servers": app.environment["KAFKA_BROKERS"], "group.id": app.name, "group.protocol": "consumer"}
    )
    app.callback(member.close)
    member.subscribe([app.name])

    console = app.start_console()
    until("the member", lambda: member.poll(0) is None and "1 member" in admin_page(console, "/"))


def test_removed_topic_is_reported_by_retry_and_can_be_retired(app: Application) -> None:
    other = f"{app.name}-other"
    app.run(f"brewctl topics --topic {other}")
    receiver = consume_ten(app)
    app.send("x1")
    until("the parked event", lambda: app.waiting("is_parked"))
    assert "serves" not in app.run("brewctl inbox retry --all")
    until("the second failure", lambda: app.waiting("is_parked"))
    retire = f"brewctl inbox retire --topic {app.name} --why test"
    assert f"reads {app.name}" in app.run(retire, status=1)

    receiver.stop()
    app.start(app.receiver().replace(f"--topic {app.name}", f"--topic {other}"))
    until("the new member", lambda: app.assignments() == [6])
    app.append(1, 1, topic=other)
    app.run("outbox-publisher --exit-when-drained")
    app.await_applied(11)
    assert f"no running receiver serves {app.name};" in app.run("brewctl inbox retry --all")
    assert "1 waiting event(s)" in app.run(retire, status=1)

    app.run("brewctl inbox skip --all --why test")
    app.send(*events(11, 30))
    delete_before(app, 20)
    verify = f"brewctl inbox verify --of {app.name}"
    assert "gap in" in app.run(verify, status=1)
    app.run(f"{retire} --dry-run")
    assert app.status()["topics"] == [app.name, other]

    app.run(retire)
    assert app.status()["topics"] == [other]
    until("a clean result", lambda: app.try_run(verify).returncode == 0)
    assert "retire-topic" in app.run("brewctl audit")
