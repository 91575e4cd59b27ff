"""Installs and runs the programs under test. Only they reach Postgres through the proxy that faults disturb."""

import json
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock

import psycopg
from psycopg.rows import TupleRow

from harness.deployment import Replica
from harness.kafka_cluster import KafkaCluster
from harness.network import HOST, free_port
from harness.postgres_cluster import SUPERUSER, PostgresCluster
from harness.processes import Command, Process, Supervisor, log

from .plan import SERVICES, Plan
from .sources import CONNECTOR_FILE, EVENTS_TOPIC, HISTORY, POINTS_TOPIC, SOURCES, Source

PROGRAMS = ["brew", "outbox-publisher", "inbox-receiver"]
ROLES = ["publisher", *SERVICES]
REPLICAS = [f"{role}-{number}" for role in ROLES for number in (1, 2)]
TOPICS = {"first": EVENTS_TOPIC, "second": POINTS_TOPIC}
KAFKA_USER = "brew-operator"
# Tells the soak's own sessions from Brew's.
APPLICATION_NAME = "soak"
# A publisher that stops during an outage exits with 1 after one of these messages. Both concern compacted topics.
ABANDONED_WORK = [b"exiting with work that no other process will retry", b"may end on an old event"]
# There is no unique key, so a duplicate is visible.
EFFECTS = """
    create table effects (n bigserial, key text, number bigint, at timestamptz default clock_timestamp());
    create index on effects (key, number)"""


@dataclass
class Handler:
    port: int = field(default_factory=free_port)
    faults: dict[str, str] = field(default_factory=dict)
    process: Process = field(init=False)


@dataclass
class System:
    supervisor: Supervisor
    postgres: PostgresCluster
    kafka: KafkaCluster
    folder: Path
    plan: Plan

    def __post_init__(self) -> None:
        self.is_previous = self.plan.starts_on_previous
        self.sources = [SOURCES[name] for name in self.plan.sources]
        self.outboxes = {source.name: source for source in [*self.sources, Source("first")]}
        self.handlers = {name: Handler() for name in SERVICES}
        self.replicas: dict[str, Replica] = {}
        self._files_lock = Lock()

    def install(self) -> None:
        (self.folder / "connector.json").write_text(CONNECTOR_FILE)
        tables = {source.name: [HISTORY, *source.prepare] for source in self.sources}
        for database, statements in (tables | {name: [EFFECTS] for name in SERVICES}).items():
            self.sql("postgres", f"create database {database}")
            for statement in statements:
                self.sql(database, statement)

        self.migrate()
        for source in self.sources:
            if source.install:
                self.operate(source.name, f"outbox-publisher {source.install}")
        if "cdc" in self.outboxes:
            self.operate("cdc", "brew outbox mode cdc")
        for service, topic in TOPICS.items():
            self.operate(service, f"brew topics --topic {topic} --consumer {service} --outbox once")

    def migrate(self) -> None:
        for name in self.plan.sources:
            file = f"--debezium {self.folder}/connector.json" if name == "connector" else ""
            self.operate(name, f"outbox-publisher {file} migrate --name {name}")
        self.operate("first", "outbox-publisher migrate --inbox --name first")
        self.operate("second", "outbox-publisher migrate --inbox --no-outbox")

    def start(self) -> None:
        self.write_files()
        script = Path(__file__).with_name("handler.py")
        for name, handler in self.handlers.items():
            arguments = [name, str(handler.port), f"{self.folder}/{name}.json"]
            arguments += [POINTS_TOPIC] if name == "first" else []
            handler.process = self.supervisor.start(
                f"handler-{name}", Command([sys.executable, script, *arguments])
            )
        for name in [*REPLICAS, "console"]:
            self.start_replica(name)

    def start_replica(self, name: str) -> None:
        role = name.partition("-")[0]
        port = free_port()
        if role == "publisher":
            command = self._command("outbox-publisher", self._publisher_settings(self.outboxes))
        elif role == "console":
            urls = {"DATABASE_URL": self._brew_url("first"), "BREW_INBOX_URL": self._brew_url("second")}
            command = self._command(f"brew console --development --listen {HOST}:{port}", urls)
        else:
            command = self._command(self.receiver_line(role), {"DATABASE_URL": self._brew_url(role)})

        if role != "console":
            command.environment["BREW__ADMIN__ADDRESS"] = f"{HOST}:{port}"
        self.replicas[name] = Replica(self.supervisor.start(name, command), port)
        self.write_files()

    def stop_replica(self, name: str) -> None:
        process = self.replicas.pop(name).process
        self.supervisor.restart_exited()
        log_size = process.log_file.stat().st_size
        status = process.stop()

        output = process.log_file.read_bytes()[log_size:]
        if status == 1 and any(message in output for message in ABANDONED_WORK):
            log(f"  {name} abandoned a batch or its repair")
        elif status:
            self.supervisor.report(f"{name} exited with {status} after SIGTERM")
        self.write_files()

    def receiver_line(self, service: str) -> str:
        url = f"http://{HOST}:{self.handlers[service].port}/events"
        batch = "--batch 100" if service == self.plan.batch and not self.is_previous else ""
        return f"inbox-receiver --consumer {service} --topic {TOPICS[service]} --url {url} {batch}"

    def write_files(self) -> None:
        """Passes the current state to the handlers and to Prometheus."""
        with self._files_lock:
            for name, handler in self.handlers.items():
                self._replace(name, {"url": self._own_url(name), "faults": handler.faults})
            targets = [
                {"targets": [f"{HOST}:{replica.admin_port}"], "labels": {"instance": name}}
                for name, replica in self.replicas.copy().items()
            ]
            self._replace("targets", targets)

    def connect(self, database: str) -> psycopg.Connection[TupleRow]:
        return psycopg.connect(self._own_url(database), autocommit=True)

    def sql(self, database: str, statement: str) -> list[TupleRow]:
        """Retries while another action keeps the database unavailable."""
        rows: list[TupleRow] = []

        def attempt() -> bool:
            try:
                with self.connect(database) as connection:
                    cursor = connection.execute(statement.encode())
                    rows.extend(cursor if cursor.description else [])
            except psycopg.OperationalError:
                return False
            return True

        self.supervisor.wait_for(f"`{statement}` to succeed in {database}", attempt)
        return rows

    def try_operate(self, database: str, line: str) -> subprocess.CompletedProcess[str]:
        url = self.postgres.url(SUPERUSER, database, self.postgres.primary) + self._schema_option(database)
        if line.startswith("brew "):
            url = url.replace("*", "0")
        return self.supervisor.try_run("operator", self._command(line, {"DATABASE_URL": url}))

    def operate(self, database: str, line: str) -> None:
        """Repeats a command that fails, as an operator would during an outage."""
        description = f"`{line}` to succeed in {database}; see operator.log"
        self.supervisor.wait_for(description, lambda: self.try_operate(database, line).returncode == 0)

    def doctor(self, role: str) -> subprocess.CompletedProcess[str]:
        if role in SERVICES:
            return self.try_operate(role, f"{self.receiver_line(role)} doctor")
        return self.try_operate_outboxes(self.outboxes, "outbox-publisher doctor")

    def try_operate_outboxes(self, names: Iterable[str], line: str) -> subprocess.CompletedProcess[str]:
        """Selects several outboxes with the publisher's settings, so faults disturb the command too."""
        return self.supervisor.try_run("operator", self._command(line, self._publisher_settings(names)))

    def runs_previous(self) -> bool:
        programs = (Path(replica.process.command.arguments[0]) for replica in self.replicas.copy().values())
        return any(program.parent.name == "previous" for program in programs)

    def _command(self, line: str, settings: dict[str, str]) -> Command:
        program, *arguments = line.split()
        environment = settings | {"KAFKA_BROKERS": self.kafka.bootstrap}
        environment["BREW__KAFKA__PARTITIONS"] = str(self.plan.partitions)
        # Each new Kafka client would parse all of the system's certificates.
        environment["SSL_CERT_FILE"] = self.kafka.credentials.ca_file
        for name, value in self.kafka.login(KAFKA_USER).items():
            environment[f"BREW__KAFKA__CLIENT__{name.replace('.', '_').upper()}"] = value
        version = "previous" if self.is_previous else "current"
        return Command([self.folder / version / program, *arguments], environment)

    def _publisher_settings(self, names: Iterable[str]) -> dict[str, str]:
        settings = {"BREW__KAFKA__BROKERS": self.kafka.bootstrap}
        for name in names:
            own = self.outboxes[name].settings | {"URL": self._brew_url(name)}
            if name == "connector":
                own["DEBEZIUM"] = f"{self.folder}/connector.json"
            settings |= {f"BREW__SOURCES__{name.upper()}__{setting}": own[setting] for setting in own}
        return settings

    def _brew_url(self, database: str) -> str:
        return self.postgres.url(SUPERUSER, database) + self._schema_option(database)

    def _schema_option(self, database: str) -> str:
        source = self.outboxes.get(database)
        return f"&schema={source.schema}" if source and source.schema else ""

    def _own_url(self, database: str) -> str:
        url = self.postgres.url(SUPERUSER, database, self.postgres.primary)
        return f"{url}&application_name={APPLICATION_NAME}&target_session_attrs=primary"

    def _replace(self, name: str, content: object) -> None:
        partial = self.folder / f"{name}.partial"
        partial.write_text(json.dumps(content))
        partial.replace(self.folder / f"{name}.json")
