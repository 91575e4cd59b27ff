"""Records the baseline's outboxes in the states that the shop does not reach. README.md lists them.

Each outbox is dumped while it has pending rows. The baseline then publishes those rows too, so the fixture also shows
which records a later release must send.

Usage: record_outboxes.py BINARIES LOG_FOLDER FIXTURES
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from confluent_kafka import Consumer, TopicPartition

from record_shop import PARTITIONS, Outputs, describe_fields, dump_database, write_fixture
from shop import PUBLISHER, Shop, run, wait_until

PROGRESS_PARTITIONS = 4
OLD_TABLE = """
    create table outbox (id bigserial primary key, aggregate_id text not null, topic text not null,
                         payload jsonb not null, created_at timestamptz not null default now(),
                         published_at timestamptz)"""
CONNECTOR = """
    table.include.list = public.events
    key.converter = org.apache.kafka.connect.storage.StringConverter
    value.converter = org.apache.kafka.connect.json.JsonConverter
    value.converter.schemas.enable = false
    transforms = outbox
    transforms.outbox.type = io.debezium.transforms.outbox.EventRouter
    transforms.outbox.route.topic.replacement = ${routedByValue}
    transforms.outbox.table.expand.json.payload = true
    transforms.outbox.table.fields.additional.placement = type:header:kind"""


class Outbox:
    def __init__(self, shop: Shop, binaries: Path, release: str, name: str) -> None:
        self.shop = shop
        self.binaries = binaries
        self.name = f"compat-{release}-{name}"
        self.topic = f"compat-{release}.{name}"
        self.url = shop.database_url(name)
        self.env = {"DATABASE_URL": self.url, "KAFKA_BROKERS": shop.brokers, "USER": "operator"}
        self.env["BREW__ADMIN__ADDRESS"] = "127.0.0.1:0"
        run("psql", "-Xc", f'create database "{name.replace("-", "_")}"', shop.postgres)
        self.run("brew", f"topics --topic {self.topic} --outbox {self.name}")

    def run(self, program: str, arguments: str, **env: str) -> str:
        return run(self.binaries / program, *arguments.split(), env=self.env | env)

    def json_fields(self, *commands: str) -> Outputs:
        """A command belongs to `brew`, unless it starts with the publisher's name."""
        outputs = {}
        for command in commands:
            program = PUBLISHER if command.startswith(PUBLISHER) else "brew"
            outputs[command] = describe_fields(self.run(program, f"{command.removeprefix(PUBLISHER)} --json"))
        return outputs

    def sql(self, statement: str) -> str:
        return run("psql", "-XAtc", statement, self.url).strip()

    def migrate(self, options: str = "") -> None:
        self.run(PUBLISHER, f"migrate --name {self.name} {options}")

    def bridge(self, *arguments: str) -> None:
        self.env["DATABASE_URL"] += "?schema=box"
        run(self.binaries / PUBLISHER, "bridge", "--name", self.name, *arguments, env=self.env)

    def append(self, count: int, aggregate: str = "'cup-' || n % 2") -> None:
        self.sql(f"""
            insert into outbox (aggregate_id, topic, payload)
            select {aggregate}, '{self.topic}', jsonb_build_object('n', n)
              from generate_series(1, {count}) n""")

    def drain(self, **env: str) -> None:
        self.run(PUBLISHER, "--exit-when-drained", **env)

    def records(self) -> list[dict[str, object]]:
        return list(read_committed(self.shop.brokers, self.topic, PARTITIONS))


def stream_then_stop(outbox: Outbox) -> None:
    outbox.migrate()
    outbox.run(PUBLISHER, "setup-cdc")
    outbox.run("brew", "outbox mode cdc")
    with subprocess.Popen([outbox.binaries / PUBLISHER], env=outbox.env) as publisher:
        try:
            wait_until("the stream", lambda: outbox.sql("select count(marked_lsn) from outbox_stream") == "1")
            outbox.append(4)
            wait_until("the marks", lambda: outbox.sql("select count(published_at) from outbox") == "4")
        finally:
            publisher.terminate()
    outbox.append(3)


def crash_after_kafka_commit(outbox: Outbox) -> None:
    """A single aggregate uses a single lane, so the crash leaves no other transaction open."""
    outbox.env["BREW__SOURCES__DEFAULT__DELIVERY"] = "exactly-once"
    outbox.migrate()
    outbox.append(3, "'cup-1'")
    outbox.drain()
    outbox.append(2, "'cup-1'")
    outbox.append(2, "'cup-1'")
    with suppress(RuntimeError):
        outbox.drain(BREW_FAULT_INJECTION="after-ack-before-mark")
    if (len(outbox.records()), outbox.sql("select count(published_at) from outbox")) != (7, "3"):
        raise RuntimeError("the crash did not leave a committed batch unmarked")
    outbox.append(2, "'cup-1'")


def adopt(outbox: Outbox) -> None:
    outbox.sql(OLD_TABLE)
    outbox.append(6)
    outbox.sql("""
        update outbox set created_at = now() - interval '1 year', published_at = now() - interval '1 year'
         where id <= 3""")
    outbox.migrate("--adopt")
    outbox.append(2)


def append_bytes(outbox: Outbox) -> None:
    outbox.migrate()
    outbox.run("brew", "outbox enable-binary")
    events = rf"""
        select outbox_append_bytes('cup-1', '{outbox.topic}', '\x0805ff00', 'application/protobuf');
        select outbox_append_bytes('cup-2', '{outbox.topic}', '');
        select outbox_append_bytes('cup-1', '{outbox.topic}', null)"""
    outbox.sql(events)
    outbox.drain()
    outbox.sql(events)


def bridge_polled_table(outbox: Outbox) -> None:
    """The key and the type contain parentheses, which a later release must not mistake for the template's."""
    insert = "insert into events (cup, size) values ('cup-1', 1)"
    outbox.sql(f"create table events (id serial primary key, cup text, size integer, sent_at timestamptz); {insert}")
    outbox.bridge(
        *("--table", "events", "--key", "(cup)::text", "--topic", f"'{outbox.topic}'", "--id", "id"),
        *("--payload", "jsonb_build_object('size', events.size)", "--type", "'cup.(filled'"),
        *("--pending", "sent_at is null", "--order-by", "id", "--done", "sent_at = now()"),
    )
    outbox.drain()
    outbox.sql(insert)


def bridge_debezium_table(outbox: Outbox) -> None:
    outbox.sql("""
        create table events (id uuid primary key default gen_random_uuid(), aggregatetype text not null,
                             aggregateid text not null, type text not null, payload jsonb)""")
    with NamedTemporaryFile("w", encoding="utf-8") as connector:
        connector.write(CONNECTOR)
        connector.flush()
        outbox.bridge("--debezium", connector.name)
    insert = f"""insert into events values (default, '{outbox.topic}', 'cup-1', 'filled', '{{"size": 1}}')"""
    outbox.sql(insert)
    outbox.drain()
    outbox.sql(insert)


def append_as_tenant(outbox: Outbox) -> None:
    outbox.sql("create schema tenant_a")
    outbox.env["DATABASE_URL"] += "?schema=tenant_*"
    outbox.run(PUBLISHER, "migrate")
    append = f"select tenant_a.outbox_append('cup-1', '{outbox.topic}', '{{}}')"
    outbox.sql(append)
    outbox.drain()
    outbox.sql(append)


def accept_and_append(outbox: Outbox) -> None:
    outbox.migrate("--inbox")
    outbox.sql("select inbox_accept_batch('cups', '{cup-1, 0b9f6c1e-5d0a-4c57-9f43-2a6e8d1b7c30}')")
    outbox.append(2)


def read_committed(brokers: str, topic: str, partitions: int) -> Iterator[dict[str, object]]:
    settings = {"bootstrap.servers": brokers, "group.id": "fixtures", "enable.partition.eof": "true"}
    with closing(Consumer(settings)) as client:
        for partition in range(partitions):
            client.assign([TopicPartition(topic, partition, 0)])
            while True:
                record: Any = client.poll(30)
                if record.error():
                    break
                yield {
                    "key": record.key().decode(),
                    "headers": [[name, value.decode()] for name, value in record.headers() or []],
                    "value_hex": (record.value() or b"").hex(),
                }


def main(binaries: Path, logs: Path, fixtures: Path) -> None:
    scenarios = {
        "cdc": stream_then_stop,
        "exactly-once": crash_after_kafka_commit,
        "adopted": adopt,
        "binary": append_bytes,
        "bridge": bridge_polled_table,
        "debezium": bridge_debezium_table,
        "tenant": append_as_tenant,
        "inbox": accept_and_append,
    }
    with ExitStack() as cleanup:
        shop = Shop(cleanup, logs)
        for name, scenario in scenarios.items():
            outbox = Outbox(shop, binaries, fixtures.name, name)
            scenario(outbox)
            write_fixture(fixtures / f"outboxes/{name}.sql", dump_database(outbox.url))
            progress = read_committed(shop.brokers, f"brew.progress.{outbox.name}", PROGRESS_PARTITIONS)
            records = {"progress": list(progress), "at_dump": outbox.records()}
            outbox.drain()
            records["drained"] = outbox.records()
            write_fixture(fixtures / f"outboxes/{name}.json", json.dumps(records) + "\n")


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
