"""The baseline and the current version take turns as a connector's leader. BREW_BASELINE_BIN has the old programs."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.installation import Installation, until

OLD = os.environ.get("BREW_BASELINE_BIN", "")
CHANGE = "alter publication dbz_publication set (publish = 'insert')"
STRING = "org.apache.kafka.connect.storage.StringConverter"
STORED_GAP = "select gaps #>> '{0,cause}' from spill.outbox_stream"


class Connector(Installation):
    def __init__(self, logs: Path) -> None:
        super().__init__(logs)
        self.sql("""create table events (id uuid, aggregatetype text, aggregateid text, payload jsonb);
                    create publication dbz_publication for table events""")
        self.sql(f"select pg_create_logical_replication_slot('{self.name}', 'pgoutput')")
        self.run(f"brewctl topics --topic outbox.event.{self.name}")
        self.environment["DATABASE_URL"] += "?schema=spill"

        options = {
            "plugin.name": "pgoutput",
            "slot.name": self.name,
            "table.include.list": "public.events",
            "key.converter": STRING,
            "value.converter": STRING,
            "transforms": "outbox",
            "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
        }
        file = logs.resolve() / "connector.json"
        file.write_text(json.dumps(options))
        self.publisher = f"outbox-publisher --debezium {file}"

    def publish_event(self, programs: str = "") -> None:
        self.sql(f"insert into events values (gen_random_uuid(), '{self.name}', 'a', '1')")
        output = self.run(f"{programs}{self.publisher} --exit-when-drained --print-records")
        assert f"outbox.event.{self.name}" in output

    def gaps(self) -> list[str]:
        return list(json.loads(self.run("brewctl outbox status --json"))[0]["stream"]["gaps"])


@pytest.fixture
def connector(logs: Path) -> Iterator[Connector]:
    with Connector(logs) as installation:
        installation.publish_event(f"{OLD}/")
        yield installation


def test_gap_survives_a_turn_of_the_baseline(connector: Connector) -> None:
    connector.run(f"{connector.publisher} migrate")
    connector.sql(CHANGE)
    connector.publish_event()
    gaps = connector.gaps()
    assert len(gaps) == 1

    connector.publish_event(f"{OLD}/")
    connector.publish_event()
    assert connector.gaps() == gaps
    assert "has changed" in connector.run("brewctl outbox accept-gap --why test")
    assert connector.gaps() == []


def test_gap_that_the_baseline_has_stored_can_be_accepted(connector: Connector) -> None:
    connector.sql(CHANGE)
    old = connector.start(f"{OLD}/{connector.publisher}")
    until("the gap", lambda: connector.sql(STORED_GAP))
    assert old.stop() == 0

    connector.run(f"{connector.publisher} migrate")
    assert "has changed" in connector.run("brewctl outbox accept-gap --why test")
    connector.publish_event()
    assert connector.gaps() == []
