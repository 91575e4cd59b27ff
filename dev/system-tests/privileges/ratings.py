"""A topic whose writer keeps running, and one consumer of each kind. Each has its own database.

The Kafka users have only the ACLs of docs/operations/security.md. The manual's Python and Rust examples have no
settings for a Kafka login, so they connect to the broker's internal listener.
"""

import json
import re
import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from subprocess import CompletedProcess
from threading import Thread
from typing import Any

import psycopg
from confluent_kafka import ConsumerGroupTopicPartitions
from production import Deployment, Right, Session, repeating

from harness.installation import PROGRAMS, admin_page, until
from harness.markdown import ROOT
from harness.network import HOST, free_port
from harness.processes import Command, Process

KEYS = [f"customer-{number}" for number in range(10)]
SECONDS_PER_EVENT = 0.1
READER = Right("Describe", "group", "brew-reader")
PRIVILEGES = (ROOT / "docs/operations/privileges.md").read_text()
CONSUMER_GRANTS = re.findall(r"```sql\n(.*?)```", PRIVILEGES.split("\n## Consumer\n")[1], re.DOTALL)[0]

# Each key's event numbers, in the order in which they took effect.
History = dict[str, list[int]]


def on_topic(topic: str, *operations: str) -> list[Right]:
    return [Right(operation, "topic", topic) for operation in operations]


class Ratings(Session):
    """Numbers each key's events from 0. The payload's id is `KEY:NUMBER`."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment, "app")
        self.deployment = deployment
        # The tests share one Kafka.
        self.suffix = secrets.token_hex(3)
        self.operator = f"operator-{self.suffix}"
        deployment.create_user(self.operator, READER)

        self.topic = self.create_topic("ratings")
        self.started = datetime.now(UTC).replace(microsecond=0)
        self.written = 0
        deployment.start_publisher()
        deployment.enter_context(repeating(self._append, SECONDS_PER_EVENT))

    def create_topic(self, name: str) -> str:
        topic = f"brew.{name}-{self.suffix}"
        self.deployment.create_topic(topic)
        for user in ("outbox-publisher", self.operator):
            self.deployment.allow(user, *on_topic(topic, "Read", "Write", "DescribeConfigs"))
        return topic

    def _append(self) -> None:
        with self.lock:
            number, index = divmod(self.written, len(KEYS))
            values = (KEYS[index], self.topic, json.dumps({"id": f"{KEYS[index]}:{number}"}))
            self.connection.execute("select brew.outbox_append(%s, %s, %s)", values)
            self.written += 1

    def rounds(self) -> int:
        """The number of events that every key has."""
        return self.written // len(KEYS)

    def mark(self) -> tuple[str, int]:
        """Returns a time for `--since`, and the number of each key's first record after it."""
        until("earlier events", lambda: self.rounds() >= 2)
        with self.lock:
            while self.written % len(KEYS):
                self._append()
            until("an empty outbox", lambda: self.deployment.count_pending() == 0)

            time = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)
            until("the next second", lambda: datetime.now(UTC) > time)
            return f"{time:%FT%TZ}", self.rounds()

    def operator_settings(self, database: str) -> dict[str, str]:
        url = self.deployment.url("brew-operator", database)
        return self.deployment.kafka_settings(self.operator) | {"DATABASE_URL": url}

    def try_brewctl(self, line: str, database: str = "app", **settings: str) -> CompletedProcess[str]:
        """The output includes standard error."""
        arguments = ["sh", "-c", 'echo "$ brewctl $*" >&2; exec "$0" "$@" 2>&1', str(PROGRAMS / "brew"), *line.split()]
        command = Command(arguments, self.operator_settings(database) | settings)
        return self.deployment.supervisor.try_run(f"brewctl-{database}", command)


class Consumer:
    """Inserts each event's id into `ratings_seen`, as the manual's examples do."""

    def __init__(self, ratings: Ratings, name: str, topic: str = "", has_outbox: bool = False) -> None:
        self.ratings = ratings
        self.deployment = ratings.deployment
        self.name = f"{name}-{ratings.suffix}"
        self.database = name
        self.topic = topic or ratings.topic
        self.processes: list[Process] = []
        # Each key's history must be its part of `earlier`, and then the numbers from `resumes_at` on.
        self.earlier: History = {key: [] for key in KEYS}
        self.resumes_at = 0

        outbox = f"--name {name} --publisher-role brew_outbox" if has_outbox else "--no-outbox"
        self.deployment.create_database(self.database, outbox)
        self.sql("set role app; create table ratings_seen (id text, n bigint generated always as identity)")
        self.register(self.name)

    def register(self, name: str) -> None:
        """Creates the dead letter topic and the ACLs of a consumer name."""
        dead_letters = f"{self.topic}.{name}.dlq"
        self.deployment.create_topic(self.topic, name)

        receiving = [*on_topic(self.topic, "Read", "DescribeConfigs"), Right("Read", "group", name), READER]
        self.deployment.create_user(name, *receiving, *on_topic(dead_letters, "Write", "DescribeConfigs"))
        operating = [*on_topic(dead_letters, "Read", "Write", "DescribeConfigs"), Right("Describe", "group", name)]
        self.deployment.allow(self.ratings.operator, *operating, Right("Read", "group", name))

    def sql(self, statement: str) -> list[Any]:
        return self.deployment.site.as_provider(statement, self.database)

    def brewctl(self, line: str, status: int = 0, **settings: str) -> str:
        result = self.ratings.try_brewctl(f"{line} --of {self.name}", self.database, **settings)
        assert result.returncode == status, f"{line} exited with {result.returncode}: {result.stdout}"
        return result.stdout

    def command(self, name: str) -> Command:
        raise NotImplementedError

    def start(self, name: str = "") -> Process:
        name = name or self.name
        process = self.deployment.supervisor.start(name, self.command(name))
        self.processes.append(process)
        return process

    def stop(self) -> None:
        while self.processes:
            process = self.processes.pop()
            assert process.child.poll() is None, f"{process.name} has exited; see {process.log_file}"
            process.stop()
        self.await_empty_group()

    def members(self, group: str = "") -> int:
        [described] = self.deployment.admin.describe_consumer_groups([group or self.name]).values()
        return len(described.result().members)

    def await_empty_group(self) -> None:
        until(f"the group {self.name} to be empty", lambda: not self.members())

    def offsets(self, group: str = "") -> dict[int, int]:
        request = ConsumerGroupTopicPartitions(group or self.name)
        [listed] = self.deployment.admin.list_consumer_group_offsets([request]).values()
        return {each.partition: each.offset for each in listed.result().topic_partitions}

    def restore(self, label: str) -> None:
        self.stop()
        self.load_backup(label)
        self.start()

    def load_backup(self, label: str) -> None:
        self.deployment.restore(self.database, label)

    def history(self) -> History:
        history: History = {key: [] for key in KEYS}
        for event in self.sql("select id from ratings_seen order by n"):
            key, number = event.split(":")
            history[key].append(int(number))
        return history

    def expect_replay(self, first: int) -> None:
        """Call this while nothing is delivered."""
        self.earlier = self.history()
        self.resumes_at = first
        assert all(first in numbers for numbers in self.earlier.values())

    def await_rounds(self, rounds: int) -> None:
        """Waits for the first `rounds` events of every key. A repeated, missing or early event fails at once."""

        def has_caught_up() -> bool:
            history = self.history()
            later = {key: len(history[key]) - len(self.earlier[key]) for key in KEYS}
            for key in KEYS:
                expected = [*self.earlier[key], *range(self.resumes_at, self.resumes_at + later[key])]
                assert history[key] == expected, f"{key} at {self.name}: {history[key]}, instead of {expected}"
            return self.resumes_at + min(later.values()) >= rounds

        until(f"{rounds} events of each key at {self.name}", has_caught_up)

    def assert_flows(self) -> None:
        """Every key must deliver an event that is not written yet."""
        self.await_rounds(self.ratings.rounds() + 2)

    @contextmanager
    def holding_back(self, event: str) -> Iterator[None]:
        self.sql(f"""create function hold() returns trigger language plpgsql
                         as 'begin perform pg_advisory_xact_lock_shared(1); return new; end';
                     create trigger hold before insert on ratings_seen
                         for each row when (new.id = '{event}') execute function hold()""")
        with psycopg.connect(self.deployment.site.server.url, dbname=self.database, autocommit=True) as holder:
            holder.execute("select pg_advisory_lock(1)")
            yield


class Receiver(Consumer):
    """`inbox-receiver` and its handler. With `announces`, each event has a follow-up, which `next` applies."""

    def __init__(self, ratings: Ratings, name: str, topic: str = "", announces: bool = False) -> None:
        super().__init__(ratings, name, topic, has_outbox=announces)
        self.session = Session(self.deployment, self.database)
        self.port = free_port()
        self.announces = announces
        if announces:
            self.next = Receiver(ratings, f"after_{name}", ratings.create_topic(name))
            self.next.start()
            self.deployment.start_publisher(self.database)
        self._serve()

    def _serve(self) -> None:
        apply = self._apply

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                rating = json.loads(self.rfile.read(int(self.headers["content-length"])))
                apply(self.path.removeprefix("/"), self.headers["ce-id"], rating)
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                pass

        ThreadingHTTPServer.request_queue_size = 128
        server = self.deployment.enter_context(ThreadingHTTPServer((HOST, self.port), Handler))
        Thread(target=server.serve_forever, daemon=True).start()
        self.deployment.callback(server.shutdown)

    def _apply(self, name: str, event_id: str, rating: Any) -> None:
        insert = "insert into ratings_seen select %s where brew.inbox_accept(%s, %s)"
        with self.session.lock, self.session.connection.transaction():
            database = self.session.connection
            if database.execute(insert, (rating["id"], name, event_id)).rowcount and self.announces:
                values = (name, event_id, rating["id"].split(":")[0], self.next.topic, json.dumps(rating))
                database.execute("select brew.outbox_follow_up(%s, %s, %s, %s, %s)", values)

    def command(self, name: str) -> Command:
        arguments = ["--consumer", name, "--topic", self.topic, "--url", f"http://{HOST}:{self.port}/{name}"]
        settings = {
            "DATABASE_URL": self.deployment.url("brew-receiver", self.database),
            "BREW__ADMIN__ADDRESS": f"{HOST}:{free_port()}",
        }
        return Command([PROGRAMS / "inbox-receiver", *arguments], self.deployment.kafka_settings(name) | settings)

    def load_backup(self, label: str) -> None:
        super().load_backup(label)
        self.session.reconnect()


def example_settings(consumer: Consumer, name: str, url: str) -> dict[str, str]:
    return {
        "DATABASE_URL": url,
        "KAFKA_BROKERS": consumer.deployment.kafka.brokers[0].superuser_config()["bootstrap.servers"],
        "KAFKA_TOPIC": consumer.topic,
        "CONSUMER_NAME": name,
    }


class RustConsumer(Consumer):
    """The example `consume.rs`, with the role and the hand-made grants of the privileges page."""

    def __init__(self, ratings: Ratings) -> None:
        super().__init__(ratings, "rust")
        password = secrets.token_hex(16)
        self.url = f"postgres://ratings:{password}@{HOST}:{self.deployment.site.server.port}/{self.database}"
        self.sql(f"""create role ratings login password '{password}';
                     alter role ratings set search_path = public, brew;
                     grant insert on ratings_seen to ratings;
                     grant usage on schema brew to ratings; set search_path = brew;
                     {CONSUMER_GRANTS}""")

    def command(self, name: str) -> Command:
        return Command([PROGRAMS / "examples/consume"], example_settings(self, name, self.url))


class OwnClient(Consumer):
    """The manual's Python consumer, which a console watches."""

    def __init__(self, ratings: Ratings) -> None:
        super().__init__(ratings, "own")
        self.brewctl(f"inbox watch --topic {self.topic} --delay 1s")

        address = f"{HOST}:{free_port()}"
        line = f"brew console --development --listen {address}"
        settings = ratings.operator_settings(self.database) | {"BREW__ADMIN__ADDRESS": address}
        self.console = self.deployment.start(line, ratings.operator, **settings)

    def command(self, name: str) -> Command:
        settings = example_settings(self, name, self.deployment.url("app", self.database))
        return Command([sys.executable, ROOT / "docs/outbox/consumers/consume.py"], settings)

    def load_backup(self, label: str) -> None:
        self.console.stop()
        super().load_backup(label)
        self.brewctl(f"inbox verify --rewind --since {self.ratings.started:%FT%TZ}")
        self.console.start()

    def assert_nothing_looks_skipped(self) -> None:
        passed = sum(self.offsets().values())
        cursors = f"select coalesce(sum(next_offset), 0) from brew.inbox_cursors where consumer = '{self.name}'"
        until("the watch to catch up", lambda: self.sql(cursors)[0] >= passed)

        assert self.sql("select count(*) from brew.inbox_missing") == [0]
        assert json.loads(self.brewctl("dlq list --json")) == []


def await_unready(receiver: Process, reason: str) -> None:
    until(f"'{reason}' in /readyz", lambda: re.match(f"503 .*{reason}", admin_page(receiver, "/readyz"), re.DOTALL))
