"""Writes numbered events to a table, and reads them from Kafka."""

import json
import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Event as Flag
from threading import Lock
from typing import Any
from uuid import uuid4

import psycopg
from confluent_kafka import Consumer, TopicPartition

from harness.installation import until

KEYS = 3
INSERT = """insert into outbox (id, aggregatetype, aggregateid, payload) values (%s, %s, %s, %s)
            on conflict do nothing"""


@dataclass(frozen=True)
class Event:
    route: str
    key: str
    number: int


class Writer:
    """Commits one event at a time, so the numbers are in commit order."""

    def __init__(self, url: str) -> None:
        self.route = "order"
        self.interval_seconds = 0.15
        self.padding_bytes = 0
        self.events: list[Event] = []
        self._url = url
        self._connection = psycopg.connect(url, autocommit=True)
        self._lock = Lock()

    def close(self) -> None:
        self._connection.close()

    @contextmanager
    def running(self) -> Iterator[None]:
        stop = Flag()

        def write_until_stopped() -> None:
            while not stop.wait(self.interval_seconds):
                self.write(self.padding_bytes)

        with ThreadPoolExecutor() as pool:
            writing = pool.submit(write_until_stopped)
            try:
                yield
            finally:
                stop.set()
                writing.result()

    def await_every_key(self) -> None:
        """Waits for a new event of each key. The event that is being written does not count."""
        count = len(self.events) + 1 + KEYS
        until("the writer", lambda: len(self.events) >= count)

    def write(self, padding_bytes: int = 0) -> None:
        with self._lock:
            number = len(self.events)
            event = Event(self.route, f"key-{number % KEYS}", number)
            payload = json.dumps({"number": number, "padding": secrets.token_hex(padding_bytes // 2)})
            row = [str(uuid4()), event.route, event.key, payload]

            until("an insert to commit", lambda: self._try_insert(row))
            self.events.append(event)

    def _try_insert(self, row: list[str]) -> bool:
        """A restart can hide whether an insert committed. The primary key makes its retry safe."""
        try:
            if self._connection.closed:
                self._connection = psycopg.connect(self._url, autocommit=True)
            self._connection.execute(INSERT, row)
        except psycopg.OperationalError:
            return False
        return True


class Reader:
    """Reads the topics `<prefix>.<route>`, and never creates one."""

    def __init__(self, brokers: str, prefix: str) -> None:
        self.events: list[Event] = []
        self.partition_counts: dict[str, int] = {}
        self._prefix = prefix
        settings: dict[str, Any] = {"group.id": prefix, "enable.auto.commit": False, "log_level": 0}
        self._consumer = Consumer(settings | {"bootstrap.servers": brokers})

    def close(self) -> None:
        self._consumer.close()

    def has_received(self, events: list[Event]) -> bool:
        for route in {event.route for event in events} - self.partition_counts.keys():
            topic = f"{self._prefix}.{route}"
            if partitions := self._consumer.list_topics(topic, 30).topics[topic].partitions:
                self._consumer.incremental_assign([TopicPartition(topic, each, 0) for each in partitions])
                self.partition_counts[route] = len(partitions)

        records: list[Any] = self._consumer.consume(10_000, 0.05)
        for record in records:
            if not record.error():
                route = record.topic().removeprefix(f"{self._prefix}.")
                self.events.append(Event(route, record.key().decode(), json.loads(record.value())["number"]))
        return set(events) <= set(self.events)


def by_key(events: list[Event]) -> list[list[Event]]:
    """Groups the first occurrences by topic and key."""
    groups: dict[str, list[Event]] = {}
    for event in dict.fromkeys(events):
        groups.setdefault(f"{event.route}/{event.key}", []).append(event)
    return list(groups.values())
