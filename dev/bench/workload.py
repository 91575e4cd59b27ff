"""Writes numbered events for a relay, and times and checks their arrival. Its own links have no delay."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from time import monotonic, sleep
from typing import Any

from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AdminClient,
    NewTopic,
    OffsetSpec,
)
from process_cpu import cpu_seconds
from relays import Relay

KEYS = 10_000
TIMEOUT_SECONDS = 300
# A key always has the same topic, so the reader can check its order.
INSERT = f"""
    insert into outbox (aggregate_id, topic, payload)
    select 'key-' || n %% {KEYS}, %s::text || n %% {KEYS} %% %s, jsonb_build_array(n, repeat(md5(n::text), 9))
      from generate_series(%s::int, %s::int) n"""


@dataclass
class Topics:
    count: int
    partitions: int
    replicas: int = 2


@dataclass
class Drained:
    seconds: float
    cpu_seconds: float


class Workload:
    def __init__(self, brokers: str, name: str, topics: Topics) -> None:
        self.settings: dict[str, Any] = {"bootstrap.servers": brokers, "log_level": 0}
        self.admin = AdminClient(self.settings)
        self.topics = topics
        self.prefix = f"{name}-"
        self.names = [f"{self.prefix}{number}" for number in range(topics.count)]

    def create_topics(self) -> None:
        partitions = self.topics.partitions
        replicas = [
            [1] if self.topics.replicas == 1 else [1 + each % 2, 2 - each % 2] for each in range(partitions)
        ]
        config = {"min.insync.replicas": str(self.topics.replicas)}
        new = [NewTopic(name, partitions, replica_assignment=replicas, config=config) for name in self.names]
        for created in self.admin.create_topics(new).values():
            created.result()

    def delete_topics(self) -> None:
        for deleted in self.admin.delete_topics(self.names).values():
            deleted.result()

    def has_leaders(self) -> bool:
        try:
            return bool(self._ends())
        except KafkaException:
            return False

    def latencies(self, relay: Relay, rate: int, seconds: int) -> list[float]:
        """Returns each event's milliseconds from its commit to a reader."""

        def write() -> list[float]:
            started = monotonic()
            commits = []
            for number in range(rate * seconds):
                sleep(max(0, started + number / rate - monotonic()))
                self._insert(relay, number, number)
                commits.append(monotonic())
            return commits

        starts = self._ends()
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            arrivals = self._read(starts, rate * seconds)
        return [1000 * (arrivals[number] - commit) for number, commit in enumerate(writer.result())]

    def drain(self, relay: Relay, events: int, pids: dict[str, int]) -> Drained:
        starts = self._ends()
        relay.suspend()
        self._insert(relay, 0, events - 1)
        # The poller would otherwise keep its plans for an empty table.
        relay.sql("analyze outbox (id, published_at)")

        cpu_before = sum(cpu_seconds(pids).values())
        started = monotonic()
        relay.send_signal(signal.SIGCONT)
        while not self._has_drained(relay, sum(start.offset for start in starts) + events):
            assert monotonic() < started + TIMEOUT_SECONDS, f"{relay.kind} does not drain"
            sleep(0.05)
        drained = Drained(monotonic() - started, sum(cpu_seconds(pids).values()) - cpu_before)

        self._read(starts, events)
        return drained

    def _insert(self, relay: Relay, first: int, last: int) -> None:
        relay.database.execute(INSERT, [self.prefix, self.topics.count, first, last])

    def _has_drained(self, relay: Relay, offsets: int) -> bool:
        if sum(end.offset for end in self._ends()) < offsets:
            return False
        # Transaction markers have offsets too.
        return relay.kind != "exactly-once" or not relay.sql(
            "select true from outbox where published_at is null limit 1"
        )

    def _ends(self) -> list[TopicPartition]:
        latest = OffsetSpec.latest()  # type: ignore[no-untyped-call]
        numbers = range(self.topics.partitions)
        found = self.admin.list_offsets(
            {TopicPartition(name, number): latest for name in self.names for number in numbers}
        )
        return [TopicPartition(each.topic, each.partition, end.result().offset) for each, end in found.items()]

    def _read(self, starts: list[TopicPartition], events: int) -> dict[int, float]:
        """Returns each event's time of arrival. Fails if one is lost, repeated or out of order."""
        arrivals: dict[int, float] = {}
        settings = {"group.id": "bench", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
        with closing(Consumer(self.settings | settings)) as reader:
            reader.assign(starts)
            while len(arrivals) < events:
                record: Any = reader.poll(TIMEOUT_SECONDS)
                assert record is not None and not record.error(), (
                    f"{len(arrivals)} of {events} events arrived"
                )
                number = json.loads(record.value())[0]
                assert number not in arrivals, f"event {number} is repeated"
                assert number < KEYS or number - KEYS in arrivals, f"event {number} is out of order"
                arrivals[number] = monotonic()
        return arrivals
