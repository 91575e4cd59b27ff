"""Checks and measures a finished run."""

import json
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition

from harness.deployment import Shop
from harness.kafka_cluster import KafkaCluster
from harness.processes import TIMEOUT_SECONDS, SoakError

EVENT_TOPICS = ("brew.orders.v1", "brew.inventory.v1", "brew.payments.v1")
ORDERS_BY_STATUS = """
    select status || coalesce(' (' || cancel_reason || ')', ''), count(*)
      from orders group by 1 order by 2 desc"""
# The last event of a completed order is its completion.
COMPLETION_TIMES = """
    select date_part('epoch', orders.created_at) as placed,
           date_part('epoch', max(outbox.created_at)) as completed
      from orders join outbox on aggregate_id = 'order-' || orders.id
     where orders.status = 'completed' group by orders.id"""


@dataclass
class History:
    """What happened under load. Times are Unix seconds."""

    journal: Path
    started: float = field(default_factory=time.time)
    ended: float = 0
    attempted: Counter[str] = field(default_factory=Counter)
    confirmed: Counter[str] = field(default_factory=Counter)


def faults(history: History) -> Iterator[str]:
    yield f"Faults in {history.ended - history.started:.0f} s (confirmed of attempted):"
    for kind, attempted in sorted(history.attempted.items()):
        yield f"  {kind}: {history.confirmed[kind]} of {attempted}"


def orders(shop: Shop, history: History) -> Iterator[str]:
    waits = [json.loads(line)["waited_ms"] / 1000 for line in history.journal.read_text().splitlines()]
    yield f"Orders: {len(waits)} acknowledged"
    for status, count in shop.postgres.query(ORDERS_BY_STATUS, database="order_service"):
        yield f"  {status}: {count}"

    times = shop.postgres.query(COMPLETION_TIMES, database="order_service")
    moments = sorted([history.started, history.ended, *(completed for _, completed in times)])
    stall, since = max((later - earlier, earlier) for earlier, later in pairwise(moments))
    slowest = max((completed - placed for placed, completed in times), default=0)
    yield f"Longest stall: {stall:.1f} s, from {time.strftime('%H:%M:%S', time.gmtime(since))}"
    yield f"Longest wait for an acknowledgement: {max(waits, default=0):.1f} s"
    yield f"Slowest completed order: {slowest:.1f} s"


def duplicates(kafka: KafkaCluster) -> Iterator[str]:
    copies = Counter(event_id for topic in EVENT_TOPICS for event_id in _event_ids(kafka, topic))
    records = copies.total()
    repeats = records - len(copies)
    yield f"Duplicates: {repeats} of {records} records ({repeats / max(records, 1):.3%})"


def invariants(shop: Shop, history: History) -> Iterator[str]:
    """Fails the run unless `brew verify` finds that every invariant holds."""
    command = shop.brew("verify", "--acknowledged", history.journal, "--wait", "60s", "--json")
    verify = shop.supervisor.try_run("verify", command)
    if verify.returncode:
        shop.supervisor.report(f"brew verify exited with {verify.returncode}; see verify.log")
    # The command prints plain text if it cannot read the shop.
    if verify.stdout.startswith("["):
        yield "Invariants (violations of checked):"
        for finding in json.loads(verify.stdout):
            yield f"  {finding['invariant'].split(':')[0]}: {finding['violations']} of {finding['looked_at']}"


def _event_ids(kafka: KafkaCluster, topic: str) -> Iterator[object]:
    reader = {"group.id": "brew-reader", "enable.auto.commit": False, "enable.partition.eof": True}
    with closing(Consumer(kafka.client_config("brew-operator") | reader)) as consumer:
        unread = set(consumer.list_topics(topic, TIMEOUT_SECONDS).topics[topic].partitions)
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unread])
        while unread:
            record = consumer.poll(TIMEOUT_SECONDS)
            if record is None:
                raise SoakError(f"timed out reading {topic}")
            error = record.error()
            if error is None:
                yield dict(record.headers() or [])["event-id"]
            elif error.code() == KafkaError._PARTITION_EOF:
                unread -= {record.partition()}
            else:
                raise KafkaException(error)
