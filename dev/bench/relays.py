"""The relays that bench_cluster.py compares. Each has its own database."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from time import sleep
from urllib.parse import urlsplit

from distance import through_link

from harness.installation import PROGRAMS, Installation
from harness.network import HOST, free_port
from harness.processes import Process

BREW_MODES = ["polling", "one-client", "connector", "cdc", "exactly-once"]
PEERS = ["poller", "debezium"]
PLAIN_OUTBOX = """
    create table outbox (id bigserial primary key, aggregate_id text not null, topic text not null,
                         payload jsonb not null, created_at timestamptz not null default now(), published_at timestamptz)"""
CONNECTOR = """
    name=bench
    connector.class=io.debezium.connector.postgresql.PostgresConnector
    topic.prefix=bench
    database.hostname={url.hostname}
    database.port={url.port}
    database.user={url.username}
    database.password={url.password}
    database.dbname={name}
    plugin.name=pgoutput
    slot.name={name}
    snapshot.mode=no_data
    table.include.list=public.outbox
    key.converter=org.apache.kafka.connect.storage.StringConverter
    value.converter=org.apache.kafka.connect.storage.StringConverter
    transforms=outbox
    transforms.outbox.type=io.debezium.transforms.outbox.EventRouter
    transforms.outbox.route.by.field=topic
    transforms.outbox.route.topic.replacement=${{routedByValue}}
    transforms.outbox.table.field.event.key=aggregate_id
    transforms.outbox.table.fields.additional.placement=id:header:outbox-id,aggregate_id:header:aggregate-id
    poll.interval.ms=5
    producer.override.linger.ms=5
    producer.override.batch.size={batch_bytes}
"""
JAVA_LOGIN = """
    {prefix}security.protocol=SASL_SSL
    {prefix}ssl.truststore.type=PEM
    {prefix}ssl.truststore.location={ca_file}
    {prefix}sasl.mechanism=SCRAM-SHA-512
    {prefix}sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\
        username="{user}" password="{password}";
"""
JAVA_BUFFER_BYTES = 32 << 20
# A relay marks its rows, or stores its position, within this time after the reader has seen its last event.
SETTLE_SECONDS = 1


@dataclass
class Route:
    """How a relay reaches the servers."""

    brokers: str
    postgres_port: int
    login: dict[str, str]
    partitions: int

    def java_login(self, prefix: str) -> str:
        if not self.login:
            return ""
        return JAVA_LOGIN.format(
            prefix=prefix,
            ca_file=self.login["ssl.ca.location"],
            user=self.login["sasl.username"],
            password=self.login["sasl.password"],
        )


class Relay(Installation):
    def __init__(self, logs: Path, kind: str, route: Route, programs: Path) -> None:
        super().__init__(logs, route.brokers)
        self.kind = kind
        self.line = str(programs / "outbox-publisher")
        self.process: Process | None = None
        self.environment["DATABASE_URL"] = through_link(self.url, route.postgres_port)
        self.environment |= {name: value for name, value in os.environ.items() if name.startswith("BREW__")}
        for name, value in route.login.items():
            self.environment[f"BREW__KAFKA__CLIENT__{name.replace('.', '_').upper()}"] = value

        if kind == "one-client":
            self.environment["BREW__KAFKA__CLIENT__MAX_EXTRA_CLIENTS"] = "0"
        self.callback(self.send_signal, signal.SIGCONT)

        if kind == "poller":
            self.sql(f"{PLAIN_OUTBOX}; create index on outbox (id) where published_at is null")
            self.line = str(PROGRAMS.parent / "poller")
        elif kind in ("connector", "debezium"):
            self._install_connector(logs, route)
        else:
            self._install_outbox()

    def _install_outbox(self) -> None:
        self.run(f"{self.line} migrate --name {self.name}")
        if self.kind == "cdc":
            self.run(f"{self.line} setup-cdc")
            self.run("brewctl outbox mode cdc")
        if self.kind == "exactly-once":
            self.run(f"brewctl topics --outbox {self.name}")
            self.environment["BREW__SOURCES__DEFAULT__URL"] = self.environment["DATABASE_URL"]
            self.environment["BREW__KAFKA__BROKERS"] = self.environment["KAFKA_BROKERS"]
            self.environment["BREW__SOURCES__DEFAULT__DELIVERY"] = self.kind

    def _install_connector(self, logs: Path, route: Route) -> None:
        self.sql(f"{PLAIN_OUTBOX}; create publication dbz_publication for table outbox")
        self.sql(f"select pg_create_logical_replication_slot('{self.name}', 'pgoutput')")
        # The producer's buffer must have room for a batch of each partition.
        batch_bytes = min(65536, JAVA_BUFFER_BYTES // (2 * route.partitions))
        url = urlsplit(self.environment["DATABASE_URL"])
        file = self._write(
            logs / "connector.properties", CONNECTOR.format(url=url, name=self.name, batch_bytes=batch_bytes)
        )

        if self.kind == "connector":
            self.line += f" --debezium {file}"
            self.environment["DATABASE_URL"] += "?schema=spill"
            return
        shipped = Path("deploy/debezium/worker.properties").read_text()
        worker = self._write(
            logs / "worker.properties", shipped + route.java_login("") + route.java_login("producer.")
        )
        java = f"/usr/bin/env java -Xms256M -Xmx2G -XX:+UseG1GC -cp {PROGRAMS.parent}/debezium/*"
        self.line = f"{java} org.apache.kafka.connect.cli.ConnectStandalone {worker} {file}"
        self.environment["CONNECT_LISTENER"] = f"http://{HOST}:{free_port()}"
        self.environment["CONNECT_OFFSETS"] = str(logs / "offsets")

    def _write(self, file: Path, text: str) -> Path:
        """The file can have a password, so it does not stay among the logs."""
        file.write_text(text)
        self.callback(file.unlink)
        return file

    def send_signal(self, number: signal.Signals) -> None:
        """Includes the WAL sender, which would otherwise decode a backlog before the clock starts."""
        if self.process:
            self.process.child.send_signal(number)
        if sender := self.sql(
            "select active_pid from pg_replication_slots where database = current_database()"
        ):
            os.kill(sender, number)

    def suspend(self) -> None:
        """Waits first, because an unfinished batch would time out during the pause and be sent again."""
        sleep(SETTLE_SECONDS)
        self.send_signal(signal.SIGSTOP)

    @contextmanager
    def running(self) -> Iterator[Process]:
        """A relay is only suspended between its turns, so that it stays warm."""
        self.process = self.process or self.start(self.line)
        self.send_signal(signal.SIGCONT)
        yield self.process

        self.suspend()
