"""An application whose outbox and inbox are in different databases, and its consumers."""

import json
import os
from html import unescape
from pathlib import Path
from threading import Event, Thread

import psycopg
from confluent_kafka import Consumer, TopicPartition

from harness.application import Application
from harness.installation import Installation, admin_page, until
from harness.network import HOST, free_port
from harness.processes import Command, Process

from .shell import Shell

APPLY = "insert into ratings_seen select %s where inbox_accept(%s, convert_from(%s, 'UTF8'))"
AUDITED = "select (select count(*) from dead_letter_decisions) + (select count(*) from inbox_decisions)"


class Site(Application):
    """Its own database is the consumer's. The operator has no default database, so advice must select one."""

    def __init__(self, logs: Path) -> None:
        super().__init__(logs, has_outbox=False)
        self.outbox = self.enter_context(Installation(logs))
        self.outbox.run(f"outbox-publisher migrate --inbox --name {self.name}")
        self.run(f"brewctl topics --topic {self.name} --consumer {self.name}")
        self.written = 0

        variables = {"KAFKA_BROKERS": self.environment["KAFKA_BROKERS"], "APP": self.outbox.url, "SALES": self.url}
        self.shell = Shell(logs, variables, '--url "$APP" --inbox-url "$SALES"', self._changes)
        self.shell.consumer = self.name
        self.follow = self.shell.follow
        self.accept = self.shell.accept

    def _changes(self) -> object:
        decisions = self.outbox.sql("select count(*) from outbox_decisions")
        return decisions, self.outbox.sql(AUDITED), self.sql(AUDITED)

    def start_publisher(self, **settings: str) -> Process:
        return self.outbox.start("outbox-publisher", **settings)

    def start_console(self) -> Process:
        address = f"{HOST}:{free_port()}"
        command = f"brew console --development --listen {address} --url {self.outbox.url} --inbox-url {self.url}"
        return self.start(command, BREW__ADMIN__ADDRESS=address, **self.shell.variables)

    def follow_on_page(self, kind: str, console: Process, cause: str) -> str:
        """Only the Health page has the finding of its own `outbox verify`."""
        assert kind == "missing-from-kafka"
        form = f"source={self.outbox.name}"
        until("the console", lambda: admin_page(console, "/health/verify", form).startswith("200"))
        until(kind, lambda: "events missing from Kafka" in admin_page(console, "/health"))
        command = admin_page(console, "/health").rpartition("Next: <code>")[2].partition("</code>")[0]
        return self.shell.inspect(unescape(command), cause)

    def write(self, count: int, topic: str = "", key: str = "") -> None:
        """Each event has its own key, unless one is given. The padding makes a codec worthwhile."""
        self.outbox.sql(f"""
            insert into outbox (aggregate_id, topic, payload)
            select coalesce(nullif('{key}', ''), 'c' || n), '{topic or self.name}',
                   jsonb_build_object('id', n::text, 'padding', repeat('milk ', 100))
              from generate_series({self.written + 1}, {self.written + count}) n""")
        self.written += count

    def await_published(self) -> None:
        until("the publisher", lambda: not self.outbox.sql("select count(*) from outbox where published_at is null"))

    def add_topic(self) -> str:
        topic = f"{self.name}.other"
        self.run(f"brewctl topics --topic {topic} --consumer {self.name}")
        return topic

    def delete_records(self, partition: int = 0) -> None:
        for result in self.admin.delete_records([TopicPartition(self.name, partition, -1)]).values():
            result.result()

    def assert_repaired(self, given_up: int = 0) -> None:
        """`status` is clean, and every other event has taken effect once."""
        self.await_applied(self.written - given_up)
        self.shell.await_clean()
        assert len(self.applied()) == len(set(self.applied())) == self.written - given_up

    def start_kafkajs(self) -> Process:
        """It drops the events whose ids are in the table `refused`."""
        self.sql("create table refused (id text)")
        environment = self.environment | {"NODE_PATH": f"{Path(os.environ['KAFKAJS']).resolve()}/node_modules"}
        program = Command(["/usr/bin/env", "node", Path(__file__).with_name("kafkajs.cjs")], environment)
        consumer = self.supervisor.start("kafkajs", program)
        until("its first fetch", lambda: "fetched" in consumer.log_file.read_text())
        return consumer


class Member:
    """A consumer with its own Kafka client. It passes a record without an id, and stores nothing for it."""

    def __init__(self, site: Site, *topics: str, group: str = "") -> None:
        self.site = site
        self.topics = list(topics or [site.name])
        self.settings = {
            "bootstrap.servers": site.environment["KAFKA_BROKERS"],
            "group.id": group or site.name,
            "auto.offset.reset": "earliest",
            "enable.auto.offset.store": "false",
            "auto.commit.interval.ms": "200",
            "heartbeat.interval.ms": "500",
            "topic.metadata.refresh.interval.ms": "1000",
        }
        self.stopping = Event()
        self.thread = Thread(target=self._consume, daemon=True)
        self.thread.start()
        site.callback(self.stop)

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()

    def _consume(self) -> None:
        consumer = Consumer(self.settings)
        consumer.subscribe(self.topics)
        with psycopg.connect(self.site.url, autocommit=True) as database:
            while not self.stopping.is_set():
                record = consumer.poll(0.2)
                if record is None or record.error():
                    continue
                if event := dict(record.headers() or []).get("event-id"):
                    values = (json.loads(record.value() or b"")["id"], self.site.name, event)
                    database.execute(APPLY, values)
                consumer.store_offsets(record)
        consumer.close()
