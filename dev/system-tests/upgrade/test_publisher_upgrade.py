"""Upgrades an outbox from the baseline and rolls it back. BREW_BASELINE_BIN has the old programs."""

import os
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from harness.installation import Installation, until

OLD = os.environ.get("BREW_BASELINE_BIN", "")
PARTITIONER = "BREW__KAFKA__CLIENT__PARTITIONER"
PARTITIONS = 6
KEYS = 50


class Outbox(Installation):
    def publish_every_key(self) -> None:
        self.sql(f"select outbox_append('cup-' || n, '{self.name}', '1') from generate_series(1, {KEYS}) n")
        until("no pending row", lambda: not self.sql("select count(*) from outbox where published_at is null"))

    def old_replicas(self) -> int:
        return int(self.sql("select count(*) from outbox_replicas where not knows_layouts"))

    def partitions_by_key(self) -> dict[bytes | None, set[int | None]]:
        partitions = defaultdict[bytes | None, set[int | None]](set)
        settings = {"bootstrap.servers": self.environment["KAFKA_BROKERS"], "group.id": self.name}
        with closing(Consumer(settings)) as reader:
            topic = [TopicPartition(self.name, number, OFFSET_BEGINNING) for number in range(PARTITIONS)]
            reader.assign(topic)
            total = sum(reader.get_watermark_offsets(partition, timeout=30)[1] for partition in topic)
            assert total >= self.sql("select count(*) from outbox")

            records = reader.consume(total, timeout=30)
            assert len(records) == total
            for record in records:
                partitions[record.key()].add(record.partition())
        return partitions


@pytest.fixture
def outbox(logs: Path) -> Iterator[Outbox]:
    with Outbox(logs) as installation:
        installation.run(f"{OLD}/outbox-publisher migrate")
        installation.run(f"{OLD}/brew topics --topic {installation.name} --partitions {PARTITIONS}")
        yield installation


@pytest.mark.parametrize("partitioner", [None, "consistent_random"])
def test_keys_stay_in_their_partitions(outbox: Outbox, partitioner: str | None) -> None:
    settings = {PARTITIONER: partitioner} if partitioner else {}
    old = outbox.start(f"{OLD}/outbox-publisher", **settings)
    outbox.publish_every_key()

    outbox.run("outbox-publisher migrate")
    outbox.publish_every_key()
    new = outbox.start("outbox-publisher", **settings)
    until("both replicas", lambda: outbox.sql("select count(*) from outbox_replicas") == 2)
    outbox.publish_every_key()
    assert outbox.old_replicas() == 1
    assert old.stop() == 0
    assert outbox.old_replicas() == 0
    outbox.publish_every_key()
    assert new.stop() == 0

    # The outbox has stored the partitioner, so a publisher no longer needs the setting.
    plain = outbox.start("outbox-publisher")
    outbox.publish_every_key()
    assert plain.stop() == 0

    old.start()
    outbox.publish_every_key()
    partitions = outbox.partitions_by_key()
    assert len(partitions) == KEYS
    assert {key: found for key, found in partitions.items() if len(found) > 1} == {}
