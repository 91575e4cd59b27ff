"""The cells of the Kafka matrix that need their own steps."""

import json
import re
from contextlib import closing
from pathlib import Path
from time import sleep, time
from typing import Any

import pytest
from confluent_kafka import OFFSET_END, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from harness.credentials import Credentials
from harness.installation import Installation, admin_page, peak_mb, until
from harness.kafka_cluster import KafkaCluster
from harness.network import HOST, free_port
from harness.watching import await_gauge

from .foreign_kafka import KEYS, MODES, PARTITIONS, Cluster, Outbox

BATCH_HEADER_BYTES = 61
PENDING = "select count(*) from outbox where published_at is null"


@pytest.mark.parametrize("mode", MODES)
def test_byte_quota_causes_no_duplicates(outbox: Outbox, bytes_per_second: int = 100_000) -> None:
    events = 40 * bytes_per_second // 1000
    outbox.set_quota(f"producer_byte_rate={bytes_per_second}")
    publisher = outbox.start_publisher()
    until("the publisher", lambda: admin_page(publisher, "/readyz").startswith("200"))
    outbox.write(events, outbox.topic)

    def has_sent_all() -> bool:
        readiness = admin_page(publisher, "/readyz")
        assert readiness.startswith("200"), readiness
        sent = re.findall(r"(?m)^brew_relay_published\S* (\d+)", admin_page(publisher, "/metrics"))
        return sum(map(int, sent)) >= events

    until("the events", has_sent_all, 120)
    outbox.await_delivery(outbox.topic)
    written = len(outbox.records(outbox.topic, "read_uncommitted"))
    assert written == events, f"{written} records for {events} events"
    assert "producer_byte_rate" in publisher.log_file.read_text()
    assert "producer_byte_rate" in outbox.run(f"{outbox.publisher} doctor")
    assert re.search(r"(?m)^brew_kafka_throttled_responses_total\S* [1-9]", admin_page(publisher, "/metrics"))


@pytest.mark.parametrize("mode", MODES)
def test_small_byte_quota_causes_no_duplicates(outbox: Outbox) -> None:
    test_byte_quota_causes_no_duplicates(outbox, 10_000)


@pytest.mark.parametrize("mode", MODES)
def test_request_quota_is_named(outbox: Outbox) -> None:
    """This quota delays every request of the login by up to a second, so no topic keeps its speed."""
    publisher = outbox.start_publisher()
    outbox.write(KEYS, outbox.topic)
    outbox.await_delivery(outbox.topic)
    outbox.set_quota("request_percentage=0.01")

    def is_logged() -> bool:
        outbox.write(KEYS, outbox.topic)
        return "request_percentage" in publisher.log_file.read_text()

    until("the log", is_logged)
    outbox.set_quota("request_percentage=100")
    outbox.await_delivery(outbox.topic)
    assert len(outbox.records(outbox.topic)) == outbox.written[outbox.topic]
    until("doctor", lambda: "request_percentage" in outbox.run(f"{outbox.publisher} doctor"))


@pytest.mark.parametrize("mode", ["exactly-once"])
def test_denied_transactions_are_named(outbox: Outbox) -> None:
    outbox.deny("WRITE", "TRANSACTIONAL_ID")
    outbox.write(KEYS, outbox.topic)
    outbox.start_publisher()
    problem = r"PROBLEM.*\n.*brew-relay-\*"
    until("doctor's advice", lambda: re.search(problem, outbox.try_run("outbox-publisher doctor").stdout))
    outbox.allow()
    outbox.await_delivery(outbox.topic)


def live_keys(outbox: Outbox) -> int:
    return sum(map(bool, {record.key(): record.value() for record in outbox.records(outbox.topic)}.values()))


def delete_keys(outbox: Outbox) -> None:
    outbox.sql("update outbox_control set binary_payloads = true")
    outbox.sql("select outbox_append_bytes(aggregate_id, topic, null) from outbox")


@pytest.mark.parametrize("mode", ["polling", "cdc"])
def test_frozen_publisher_brings_no_key_back(outbox: Outbox) -> None:
    outbox.configure("cleanup.policy=compact")
    is_cdc = outbox.mode == "cdc"
    if not is_cdc:
        outbox.write(KEYS, outbox.topic)
    # The fail point stops the publisher's only thread, just before the send.
    frozen = outbox.start_publisher(
        FAILPOINTS=f"relay-{'streamed' if is_cdc else 'claimed'}=1*sleep(6000)->off"
    )
    sessions = "from pg_stat_activity where datname = current_database() and application_name ~ '^brew'"
    if is_cdc:
        until("the stream", lambda: "now streaming" in frozen.log_file.read_text())
        outbox.write(KEYS, outbox.topic)
    until(
        "the fail point", lambda: outbox.sql(f"select max(state_change) < now() - interval '2 s' {sessions}")
    )
    frozen.freeze()
    outbox.sql(f"select pg_terminate_backend(pid) {sessions}")
    delete_keys(outbox)
    outbox.start_publisher()
    until("the takeover", lambda: not outbox.sql(PENDING))
    frozen.thaw()
    until("the late records", lambda: len(outbox.records(outbox.topic)) > 2 * KEYS)
    until("the lost claim", lambda: "iteration failed" in frozen.log_file.read_text())
    until("the repair", lambda: not live_keys(outbox), 30)
    assert "exactly-once" in outbox.run("outbox-publisher doctor")


@pytest.mark.parametrize("mode", ["polling", "cdc", "exactly-once"])
def test_old_rows_need_force_and_verify_repairs_them(outbox: Outbox) -> None:
    outbox.configure("cleanup.policy=compact")
    outbox.write(KEYS, outbox.topic)
    delete_keys(outbox)
    drain = "outbox-publisher --exit-when-drained"
    outbox.run(drain)
    assert "is compacted" in outbox.run("brewctl outbox republish --id 1,2 --dry-run", status=1)
    outbox.run("brewctl outbox republish --id 1,2 --why test", status=1)
    outbox.run(f"brewctl outbox republish --aggregate {outbox.topic}-5 --why test")
    outbox.run("brewctl outbox republish --id 1,2 --why test --force")
    outbox.run(drain)
    assert live_keys(outbox) == 2
    outbox.run(json.loads(outbox.run("brewctl outbox verify --json", status=1))["repair"])
    outbox.run(drain)
    assert live_keys(outbox) == 0
    outbox.run("brewctl outbox verify")


@pytest.mark.parametrize("mode", ["polling"])
def test_young_row_of_an_emptied_topic_is_missing(outbox: Outbox) -> None:
    outbox.write(KEYS, outbox.topic, outbox.healthy)
    outbox.run("outbox-publisher --exit-when-drained")
    ends = [TopicPartition(outbox.healthy, partition, OFFSET_END) for partition in range(PARTITIONS)]
    # The client that the cells share can have stale metadata for a new topic.
    admin = AdminClient(outbox.cluster.superuser)
    for deleted in admin.delete_records(ends).values():
        deleted.result()
    outbox.sql("update outbox set published_at = published_at - interval '8 days'")
    outbox.write(10, outbox.healthy)
    outbox.sql("update outbox set published_at = now() where published_at is null")
    assert json.loads(outbox.run("brewctl outbox verify --json", status=1))["missing"] == 10


class DeadLetters:
    """Writes dead letters as a consumer in another language does."""

    def __init__(self, outbox: Outbox, consumer: str = "billing") -> None:
        self.consumer = consumer
        self.topic = f"{outbox.topic}.{consumer}.dlq"
        outbox.create_topic(self.topic)
        self.producer = Producer(outbox.cluster.superuser)
        # 0 means the time of sending.
        self.timestamp_ms = 0

    def add(
        self, origin: str, key: bytes | None, value: bytes | None, at: str = "2100-01-01T00:00:00Z"
    ) -> None:
        added = {"reason": "test", "at": at, "origin": origin, "consumer": self.consumer}
        headers: Any = [("nothing", None), *((f"dead-letter-{name}", text) for name, text in added.items())]
        self.producer.produce(self.topic, value, key, headers=headers, timestamp=self.timestamp_ms)
        if len(self.producer) > 1000:
            self.producer.flush()


@pytest.mark.parametrize("mode", ["polling"])
def test_redrive_returns_to_the_source_partition(outbox: Outbox) -> None:
    letters = DeadLetters(outbox, "eu.billing")
    letters.add(f"{outbox.healthy}/0/0", b"a", b"forged")
    letters.add(f"{outbox.topic}/1/0", b"a", None)
    letters.add(f"{outbox.topic}/2/0", None, b"")
    letters.producer.flush()
    outbox.run(f"brewctl dlq redrive --all --topic {letters.topic}")
    records = outbox.records(outbox.topic)
    assert outbox.records(outbox.healthy) == []
    found = sorted((record.partition(), record.key(), record.value()) for record in records)
    assert found == [(0, b"a", b"forged"), (1, b"a", None), (2, None, b"")], found
    assert all(record.headers()[0] == ("nothing", None) for record in records)


@pytest.mark.parametrize("mode", ["polling"])
def test_old_dead_letter_needs_force(outbox: Outbox) -> None:
    outbox.configure("cleanup.policy=compact")
    letters = DeadLetters(outbox)
    for key in (b"newest", b"old", b"old"):
        letters.producer.produce(outbox.topic, b"value", key, 0)
    letters.add(f"{outbox.topic}/0/0", b"newest", b"value")
    letters.add(f"{outbox.topic}/0/1", b"old", b"value")
    letters.producer.flush()
    redrive = f"brewctl dlq redrive --topic {letters.topic} --key"
    outbox.run(f"{redrive} newest")
    assert "is compacted" in outbox.run(f"{redrive} old", status=1)
    outbox.run(f"{redrive} old --force --out-of-order")
    assert len(outbox.records(outbox.topic)) == 5


@pytest.mark.parametrize("mode", ["polling"])
def test_late_redrive_is_refused(outbox: Outbox) -> None:
    letters = DeadLetters(outbox)
    letters.add(f"{outbox.topic}/0/0", b"a", b"", at="2020-01-01T00:00:00Z")
    letters.producer.flush()
    assert "pruned" in outbox.run(f"brewctl dlq redrive --all --dry-run --topic {letters.topic}", status=1)


@pytest.mark.parametrize("mode", ["polling"])
def test_console_reports_that_it_may_not_renew_a_dead_letter(outbox: Outbox) -> None:
    letters = DeadLetters(outbox, outbox.name)
    outbox.sql(f"select inbox_accept('{outbox.name}', 'one')")
    letters.timestamp_ms = int((time() - 4 * 24 * 3600) * 1000)
    letters.add(f"{outbox.topic}/0/0", b"a", b"")
    letters.producer.flush()
    outbox.deny("WRITE", name=letters.topic)
    console = outbox.start_console()
    until("the problem", lambda: "has Write on that topic" in admin_page(console, "/failures"), 120)

    outbox.allow()
    until("the copy", lambda: len(outbox.records(letters.topic)) == 2, 120)


@pytest.mark.parametrize("mode", ["polling"])
def test_console_lists_many_large_dead_letters(outbox: Outbox) -> None:
    letters = DeadLetters(outbox, outbox.name)
    outbox.sql(f"select inbox_accept('{outbox.name}', 'one')")
    for offset in range(12_000):
        letters.add(f"{outbox.topic}/0/{offset}", b"%d" % offset, b"x" * (100_000 if offset < 1500 else 1))
    letters.producer.flush()
    console = outbox.start_console()
    until("the count", lambda: "12000 dead letters" in admin_page(console, "/"), 120)
    assert peak_mb(console) < 150, f"the console took {peak_mb(console)} MB, for 150 MB of dead letters"


@pytest.mark.parametrize("mode", ["polling"])
@pytest.mark.parametrize("acl", ["describe-group", "read-topic", "write-letters"])
def test_watched_consumer_is_unchecked_without_an_acl(outbox: Outbox, acl: str) -> None:
    outbox.create_topic(f"{outbox.topic}.{outbox.name}.dlq")
    outbox.run(f"brewctl inbox watch --of {outbox.name} --topic {outbox.topic} --delay 1s")
    console = outbox.start_console()
    await_gauge(console, "unchecked", outbox.name, 0)

    if acl == "describe-group":
        outbox.deny("ALL", "GROUP", outbox.name)
    elif acl == "read-topic":
        outbox.deny("READ")
    else:
        outbox.deny("WRITE", name=f"{outbox.topic}.{outbox.name}.dlq")
    producer = Producer(outbox.cluster.superuser)
    producer.produce(outbox.topic, b"", b"a", 0, headers=[("event-id", "skipped")])
    producer.flush()
    with closing(Consumer(outbox.cluster.superuser | {"group.id": outbox.name})) as group:
        group.commit(offsets=[TopicPartition(outbox.topic, 0, 1)], asynchronous=False)
    await_gauge(console, "unchecked", outbox.name, 1)

    outbox.allow()
    await_gauge(console, "missing_events", outbox.name, 1, 120)
    await_gauge(console, "unchecked", outbox.name, 0)


@pytest.mark.parametrize("mode", ["polling"])
def test_receiver_is_not_ready_while_one_topic_is_denied(outbox: Outbox) -> None:
    topics = f"--topic {outbox.topic} --topic {outbox.healthy}"
    outbox.deny("READ")
    receiver = outbox.start(f"inbox-receiver --consumer billing {topics} --url http://{HOST}:{free_port()}")
    until("the denial", lambda: "Topic authorization failed" in admin_page(receiver, "/readyz"))
    outbox.sql("select inbox_accept('billing', 'known')")
    producer = Producer(outbox.cluster.superuser)
    producer.produce(outbox.healthy, b"", b"a", headers=[("event-id", "known")])
    producer.flush()
    until("the other topic's record", lambda: 'outcome="skipped"' in admin_page(receiver, "/metrics"))
    # This spans a replacement of the group member.
    for _ in range(25):
        assert "Topic authorization failed" in admin_page(receiver, "/readyz")
        sleep(1)
    outbox.allow()
    until("the recovery", lambda: admin_page(receiver, "/readyz").startswith("200"))


@pytest.mark.parametrize("mode", ["polling"])
def test_receiver_is_not_ready_without_a_coordinator(outbox: Outbox) -> None:
    """A single broker cannot create `__consumer_offsets` with Kafka's default of three replicas."""
    folder = outbox.cluster.folder / outbox.name
    cluster = KafkaCluster(outbox.supervisor, Credentials(folder), size=1)
    cluster.start(outbox.cluster.jars, folder, "offsets.topic.replication.factor=3")
    with Installation(outbox.supervisor.logs, f"{HOST}:{cluster.brokers[0].internal_port}") as app:
        app.run("outbox-publisher migrate --inbox")
        app.run("brewctl topics --topic bills")
        receiver = app.start(
            f"inbox-receiver --consumer billing --topic bills --url http://{HOST}:{free_port()}"
        )
        until("the start", lambda: "failed to check the group" in receiver.log_file.read_text())
        until("the failed check", lambda: "kafka: unavailable" in admin_page(receiver, "/readyz"))


@pytest.mark.parametrize("mode", ["polling"])
def test_receiver_is_not_ready_while_one_partition_is_corrupt(outbox: Outbox) -> None:
    outbox.sql("select inbox_accept('audit', 'known')")
    producer = Producer(outbox.cluster.superuser)

    def send(partition: int) -> None:
        producer.produce(outbox.healthy, b"x" * 1000, b"a", partition, headers=[("event-id", "known")])
        producer.flush()

    send(0)
    for segment in outbox.cluster.folder.glob(f"*/{outbox.healthy}-0/*.log"):
        with segment.open("r+b") as file:
            file.seek(BATCH_HEADER_BYTES)
            file.write(b"damage")
    receiver = outbox.start(
        f"inbox-receiver --consumer audit --topic {outbox.healthy} --url http://{HOST}:{free_port()}"
    )
    # After the checksum error, librdkafka reads the rest of the batch as one of an unknown format.
    error = re.compile("(?s)503 .*(BadMessage|NotImplemented)")
    until("the error", lambda: error.match(admin_page(receiver, "/readyz")))
    for _ in range(200):
        send(1)
        assert error.match(admin_page(receiver, "/readyz"))
        sleep(0.1)


@pytest.mark.parametrize("mode", MODES)
def test_timer_fires(outbox: Outbox) -> None:
    publisher = outbox.start_publisher()
    until("the publisher", lambda: admin_page(publisher, "/readyz").startswith("200"))
    outbox.sql(f"""set search_path = brew, public;
                   select outbox_schedule('k', now() + interval '1 second', 'a', '{outbox.topic}', '7')""")
    until("the event", lambda: [record.value() for record in outbox.records(outbox.topic)] == [b"7"])


@pytest.mark.parametrize("mode", ["polling", "connector"])
def test_oversized_row_shows_its_limit_and_can_change_topic(outbox: Outbox) -> None:
    outbox.configure("max.message.bytes=500")
    outbox.write(1, outbox.topic)
    publisher = outbox.start_publisher()
    until("the rejection", lambda: "row parked" in publisher.log_file.read_text())
    console = outbox.start_console()
    sizes = r"(?s)have 10\d\d bytes.*max.message.bytes is 500"
    until("the size and the limit", lambda: re.search(sizes, admin_page(console, "/failures")))
    admin_page(console, "/actions", f"action=redrive&reason=test&row=1+{outbox.name}&topic={outbox.healthy}")
    until("the event", lambda: outbox.records(outbox.healthy))
    assert f"sent to {outbox.healthy} instead of {outbox.topic}" in admin_page(console, "/audit")


def test_wide_refusing_topic_does_not_stall_another(cluster: Cluster, logs: Path) -> None:
    """A new producer tries only a few partitions at first."""
    with Outbox(cluster, "polling", logs, partitions=80, keys=400) as outbox:
        outbox.configure("min.insync.replicas=2")
        outbox.write(800, outbox.topic)
        outbox.write(800, outbox.healthy)

        outbox.start_publisher()

        outbox.await_delivery(outbox.healthy)
        assert not outbox.records(outbox.topic)
