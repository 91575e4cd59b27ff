"""Adds partitions under load, with the production page's roles and the ACLs of users.yaml.

KAFKA_JARS names Kafka's jars.
"""

import json
import os
import re
import signal
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import groupby
from pathlib import Path
from threading import Thread
from time import monotonic
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition
from production import Deployment, Right, Session, repeating
from test_procedures import hosted_site

from harness.credentials import Credentials
from harness.installation import until
from harness.kafka_cluster import KafkaCluster
from harness.markdown import steps
from harness.network import HOST, free_port
from harness.processes import Process, Supervisor

TOPIC = "brew.orders.v1"
# Each of these Kafka users may read the topic, as the group of its own name.
RUNNING, NEW, OWN_CLIENT = "inventory-service", "payment-service", "order-service"
REPARTITION = f"brewctl outbox repartition --topic {TOPIC} --timeout 1m --partitions"
REPAIR = steps("docs/operations/recovery.md", "Restore a database")[0].script.replace("ratings", TOPIC)
FAIL_POINTS = ["bound", "added", "paused", "drained", "stored"]
ABORTED = 128 + signal.SIGABRT
KEYS = [f"customer-{number}" for number in range(60)]
SECONDS_PER_EVENT = 0.01

# Each key's event numbers, in the order in which they took effect.
History = dict[str, list[int]]
# When each key's event of each number was first committed, or first took effect.
Times = dict[tuple[str, int], float]


class Writer(Session):
    """Numbers each key's events from 0. The count is kept in memory, so it survives a restore."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment, "app")
        self.committed_at: Times = {}

    def append(self) -> None:
        with self.lock:
            number, index = divmod(len(self.committed_at), len(KEYS))
            key = KEYS[index]
            payload = json.dumps({"key": key, "number": number})
            self.connection.execute(f"select brew.outbox_append(%s, '{TOPIC}', %s)", (key, payload))
            self.committed_at[key, number] = monotonic()

    def rounds(self) -> int:
        """The number of events that every key has."""
        return len(self.committed_at) // len(KEYS)


class Service(Session):
    """A handler with its own database, and the receivers that post to it."""

    def __init__(self, deployment: Deployment, consumer: str) -> None:
        self.deployment = deployment
        self.consumer = consumer
        self.database = consumer.replace("-", "_")
        self.applied_at: Times = {}
        self.port = free_port()

        deployment.create_database(self.database, "--no-outbox")
        super().__init__(deployment, self.database)
        self.connection.execute("create table effects (n bigserial, key text, number integer)")
        self._serve()

    def _serve(self) -> None:
        apply = self._apply

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["content-length"])))
                events = body if isinstance(body, list) else [{"id": self.headers["ce-id"], "data": body}]
                self.send_response(apply(events))
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                pass

        ThreadingHTTPServer.request_queue_size = 128
        server = self.deployment.enter_context(ThreadingHTTPServer((HOST, self.port), Handler))
        Thread(target=server.serve_forever, daemon=True).start()
        self.deployment.callback(server.shutdown)

    def _apply(self, events: list[Any]) -> int:
        insert = "insert into effects (key, number) select %s, %s where brew.inbox_accept(%s, %s)"
        with self.lock:
            for event in events:
                key, number = event["data"]["key"], event["data"]["number"]
                self.connection.execute(insert, (key, number, self.consumer, event["id"]))
                self.applied_at.setdefault((key, number), monotonic())
        return 204

    def start_receiver(self, options: str = "") -> None:
        self.deployment.start(
            f"inbox-receiver --consumer {self.consumer} --topic {TOPIC} --url http://{HOST}:{self.port} {options}",
            self.consumer,
            DATABASE_URL=self.deployment.url("brew-receiver", self.database),
            BREW__HANDLER__TOKEN=self.deployment.secret("handler-token"),
        )

    def history(self) -> History:
        with self.lock:
            return dict(self.connection.execute("select key, array_agg(number order by n) from effects group by 1"))


class OwnClient:
    """A consumer that ignores `outbox-after`, and would skip the first records of a partition that it finds late."""

    consumer = OWN_CLIENT

    def __init__(self, deployment: Deployment) -> None:
        self.applied_at: Times = {}
        self.partitions: dict[str, list[int | None]] = defaultdict(list)
        self.positioned: set[int] = set()
        # `repartition` waits five seconds for a client that commits no offset in an empty partition.
        self.commits_positions = False

        settings = deployment.kafka.client_config(OWN_CLIENT) | {
            "group.id": OWN_CLIENT,
            "auto.offset.reset": "latest",
            "auto.commit.interval.ms": 1000,
            "topic.metadata.refresh.interval.ms": 1000,
            "enable.partition.eof": True,
        }
        self.client = deployment.enter_context(closing(Consumer(settings)))
        self.client.subscribe([TOPIC])
        deployment.enter_context(repeating(self._poll, 0))

    def _poll(self) -> None:
        record = self.client.poll(0.1)
        if record is None:
            return
        if error := record.error():
            assert error.code() == KafkaError._PARTITION_EOF, error
            position = TopicPartition(TOPIC, record.partition() or 0, record.offset() or 0)
            if self.commits_positions and position.partition not in self.positioned:
                self.client.commit(offsets=[position], asynchronous=True)
            self.positioned.add(position.partition)
            return

        event = json.loads(record.value() or "")
        self.applied_at.setdefault((event["key"], event["number"]), monotonic())
        self.partitions[event["key"]].append(record.partition())

    def history(self) -> History:
        """A publisher can send an event twice, so only first occurrences count."""
        history: History = defaultdict(list)
        for key, number in self.applied_at.copy():
            history[key].append(number)
        return history

    def keys_that_moved_back(self) -> list[str]:
        visits = {key: [partition for partition, _ in groupby(self.partitions[key])] for key in KEYS}
        return [key for key, visited in visits.items() if len(visited) == 3 and visited[0] == visited[2]]


def assert_in_order(reader: Service | OwnClient, rounds: int) -> None:
    """Waits until the reader has the first `rounds` events of every key. A wrong event fails at once."""

    def has_caught_up() -> bool:
        history = reader.history()
        for key, numbers in history.items():
            assert numbers == list(range(len(numbers))), f"{key} at {reader.consumer}: {numbers}"
        return all(len(history.get(key, [])) >= rounds for key in KEYS)

    until(f"{rounds} events of each key at {reader.consumer}", has_caught_up)


def assert_flows(writer: Writer, *readers: Service | OwnClient) -> None:
    """Every key must deliver an event that is not written yet."""
    rounds = writer.rounds() + 2
    for reader in readers:
        assert_in_order(reader, rounds)


def describe_delays(writer: Writer, since: float, *readers: Service | OwnClient) -> Iterator[str]:
    with writer.lock:
        commits = {event: at for event, at in writer.committed_at.items() if at >= since}
    for reader in readers:
        effects = reader.applied_at
        delay = max(effects[event] - at for event, at in commits.items() if event in effects)
        yield f"{delay:.2f} s at {'the receivers' if isinstance(reader, Service) else 'the own client'}"


def kill_the_command_at_each_step(deployment: Deployment, count: int) -> None:
    before = deployment.stored_count()
    for point in FAIL_POINTS:
        deployment.site.run(f"FAILPOINTS=repartition-{point}=return {REPARTITION} {count}", status=ABORTED)
        assert deployment.stored_count() == (count if point == "stored" else before)
    deployment.site.run(f"{REPARTITION} {count}")


def freeze_a_publisher_during_the_change(
    deployment: Deployment, publishers: list[Process], count: int, await_flow: Callable[[], None]
) -> None:
    """A new publisher stalls after it has chosen a batch's partitions by the old count. Only it runs afterwards."""
    # At this load, a new publisher would only stand by.
    for publisher in publishers:
        deployment.supervisor.stop_gracefully(publisher)
    frozen = deployment.start_publisher(FAILPOINTS="relay-routed=10*off->1*delay(5000)->off")
    stalled_claims = """select pid from pg_stat_activity
                         where application_name = 'brew-relay' and state = 'idle in transaction'
                           and state_change < now() - interval '2 seconds'"""
    until("the stalled batch", lambda: deployment.site.as_provider(stalled_claims))

    frozen.freeze()
    publishers[0].start()
    deployment.site.run(f"{REPARTITION} {count}")

    # Later events of the batch's keys must be in Kafka before the batch itself arrives.
    await_flow()
    frozen.thaw()
    deployment.supervisor.stop_gracefully(publishers[0])


def restore_the_outbox(deployment: Deployment, writer: Writer, own_client: OwnClient, count: int) -> None:
    # A restore loses the events that are unpublished, so the writer waits until there are none.
    with writer.lock:
        until("an empty outbox", lambda: deployment.count_pending() == 0)
        deployment.restore("app")
        writer.reconnect()
        published = len(writer.committed_at)

    problem = "select problem from brew.outbox_topics"
    until("the topic to stop", lambda: deployment.site.as_provider(problem) == ["restored"])
    until("a backlog", lambda: deployment.count_pending() > 3 * len(KEYS))
    assert (deployment.stored_count(), len(own_client.applied_at)) == (6, published)

    deployment.site.run(REPAIR.replace("--partitions 12", f"--partitions {count}"))


@pytest.fixture
def deployment(logs: Path, tmp_path: Path) -> Iterator[Deployment]:
    with closing(Supervisor(logs)) as supervisor, hosted_site(logs) as site:
        kafka = KafkaCluster(supervisor, Credentials(tmp_path / "credentials"), size=1)
        kafka.start(Path(os.environ["KAFKA_JARS"]).resolve(), tmp_path)
        with Deployment(site, kafka) as deployed:
            deployed.create_topic(TOPIC, RUNNING, NEW)
            # The operator of users.yaml lacks this right, because Strimzi adds the shop's partitions.
            deployed.allow("brew-operator", Right("Alter", "topic", TOPIC))
            yield deployed


def test_keys_stay_in_order(deployment: Deployment, capsys: pytest.CaptureFixture[str]) -> None:
    started = monotonic()

    def report(line: str) -> None:
        with capsys.disabled():
            print(f"\n{monotonic() - started:4.0f} s: {line}", end="")

    own_client = OwnClient(deployment)
    running = Service(deployment, RUNNING)
    readers = (running, own_client)
    publishers = [deployment.start_publisher() for _ in range(2)]
    running.start_receiver()
    running.start_receiver()
    until("the own client's positions", lambda: len(own_client.positioned) == 6)

    writer = Writer(deployment)
    with repeating(writer.append, SECONDS_PER_EVENT):
        offsets = "select partition from brew.inbox_offsets where next_offset > 0"
        until("stored offsets", lambda: len(deployment.site.as_provider(offsets, running.database)) == 6)
        until("two receivers", lambda: deployment.count_owners(RUNNING) == 2)
        deployment.back_up("app")
        deployment.back_up(running.database)
        assert_flows(writer, *readers)

        for count in (9, 12):
            since = monotonic()
            output = deployment.site.run(f"{REPARTITION} {count}")
            assert f"group {RUNNING}: active, Brew's" in output
            assert f"group {OWN_CLIENT}: active, with another client" in output
            assert_flows(writer, *readers)

            [pause] = re.findall(r"paused for \d+ ms", output)
            delays = " and ".join(describe_delays(writer, since, *readers))
            report(f"{count} partitions: {pause}; the longest delay was {delays}")
        assert own_client.keys_that_moved_back()

        own_client.commits_positions = True
        kill_the_command_at_each_step(deployment, 15)
        assert_flows(writer, *readers)
        report("15 partitions, after the command was killed at each step")

        freeze_a_publisher_during_the_change(deployment, publishers, 18, lambda: assert_flows(writer, *readers))
        assert_flows(writer, *readers)
        publishers[0].start()
        report("18 partitions, beside a frozen publisher")

        restore_the_outbox(deployment, writer, own_client, 18)
        assert_flows(writer, *readers)
        assert deployment.stored_count() == 18
        report("the outbox was restored from before the first change")

    while len(writer.committed_at) % len(KEYS):
        writer.append()
    for reader in readers:
        assert_in_order(reader, writer.rounds())

    # Both groups now find every cut with a backlog on each side of it.
    new = Service(deployment, NEW)
    new.start_receiver("--batch 100")
    with running.lock:
        deployment.restore(running.database)
        running.reconnect()
    assert_in_order(new, writer.rounds())
    assert_in_order(running, writer.rounds())
    report(f"a new and a restored consumer have applied all {len(writer.committed_at)} events")

    deployment.supervisor.restart_exited()
    assert deployment.supervisor.problems == []
    assert deployment.kafka.denied_requests() == []
