"""An application with an inbox, an outbox and a topic, and the handlers that a receiver can post to."""

import json
import re
import ssl
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from harness.installation import PROGRAMS, Installation, admin_page, until
from harness.network import HOST, free_port
from harness.processes import Process

HANDLERS = PROGRAMS.parent / "handlers"
COMMANDS = {
    "python": f"{sys.executable} {HANDLERS}/handle.py",
    "go": f"{HANDLERS}/go/handle",
    "typescript": f"/usr/bin/env -C {HANDLERS}/node node handle.ts",
    "java": f"/usr/bin/env java -cp {HANDLERS}/java/lib/* {HANDLERS}/java/Handle.java",
    "python-batch": f"{sys.executable} {HANDLERS}/handle_batch.py",
    "go-batch": f"{HANDLERS}/go/handle-batch",
}
# With this status, the handler closes the connection without an answer.
CRASH = 0
TOKEN = "the-handlers-token"


def key_of(event: str) -> str:
    return event.partition(":")[0] if ":" in event else event[0]


def await_text(process: Process, path: str, text: str) -> None:
    until(f"{text} in {path}", lambda: text in admin_page(process, path))


def metric(process: Process, name: str, label: str = "") -> float | None:
    found = re.search(rf"^{name}{{.*{label}.*}} (.+)$", admin_page(process, "/metrics"), re.MULTILINE)
    return float(found[1]) if found else None


@dataclass
class Request:
    headers: dict[str, str]
    body: bytes


class Application(Installation):
    """Its topic, its consumer and its outbox have its name.

    The manual's examples need `schema="brew"`. As under `brewctl dev --schema brew`, they get a plain URL, and that
    schema is not on their search path. It is on the search path of the test's own connection.
    """

    def __init__(self, logs: Path, schema: str | None = None, has_outbox: bool = True) -> None:
        self.schema = schema
        super().__init__(logs)
        if schema:
            self.sql(f"alter database {self.name} set search_path = public")
            self.environment["BREW_DEV_URL"] = f"{self.url}?schema={schema}"

        self.port = free_port()
        self.handler_url = f"http://{HOST}:{self.port}/events"
        self.environment |= {"CONSUMER_NAME": self.name, "PORT": str(self.port), "BREW__HANDLER__TOKEN": TOKEN}
        self.run(f"outbox-publisher migrate --inbox {f'--name {self.name}' if has_outbox else '--no-outbox'}")
        self.run(f"brewctl topics --topic {self.name}")
        self.sql("create table ratings_seen (id text, n serial, at timestamptz default clock_timestamp())")
        self.producer = Producer({"bootstrap.servers": self.environment["KAFKA_BROKERS"], "linger.ms": 0})
        self.admin = AdminClient({"bootstrap.servers": self.environment["KAFKA_BROKERS"]})
        self.requests: list[Request] = []

    def reconnect(self) -> None:
        super().reconnect()
        if self.schema:
            self.sql(f"set search_path = public, {self.schema}")

    def receiver(self) -> str:
        return f"inbox-receiver --consumer {self.name} --topic {self.name} --url {self.handler_url}"

    def start_receiver(self, **settings: str) -> Process:
        return self.start(
            self.receiver(), **{f"BREW__{name.upper()}": text for name, text in settings.items()}
        )

    def append(self, first: int, last: int, topic: str = "", keys: int = 100) -> None:
        self.sql(f"""insert into outbox (aggregate_id, topic, payload)
                     select customer, '{topic or self.name}', jsonb_build_object('id', n::text, 'customer', customer)
                       from generate_series({first}, {last}) n, concat('c', n % {keys}) customer""")

    def send(self, *events: str, partition: int = 0) -> None:
        """An event such as `a1` has that id and body, and the key `a`. The key of `cup:1` is `cup`."""
        for event in events:
            self.producer.produce(self.name, event, key_of(event), partition, headers=[("event-id", event)])
        self.producer.flush()

    def commit_offset(self, offset: int, partition: int = 0) -> None:
        """Acts as a consumer with its own Kafka client."""
        settings = {"bootstrap.servers": self.environment["KAFKA_BROKERS"], "group.id": self.name}
        with closing(Consumer(settings)) as group:
            group.commit(offsets=[TopicPartition(self.name, partition, offset)], asynchronous=False)

    def committed_offsets(self) -> int:
        group = self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(self.name)])[self.name]
        return sum(partition.offset for partition in group.result().topic_partitions)

    def serve(
        self, answer: Callable[[Request], int], tls: ssl.SSLContext | None = None, echoes: bool = False
    ) -> None:
        """With `echoes`, a successful answer has the request's body."""
        requests = self.requests

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                request = Request(dict(self.headers), self.rfile.read(int(self.headers["content-length"])))
                requests.append(request)
                status = answer(request)
                if status == CRASH:
                    return
                with suppress(OSError):
                    self.send_response(status)
                    self.send_header("location", "/elsewhere")
                    self.end_headers()
                    self.wfile.write(b"out of milk" if status >= 400 else request.body if echoes else b"")

            def log_message(self, *_: Any) -> None:
                pass

        ThreadingHTTPServer.request_queue_size = 64
        server = self.enter_context(ThreadingHTTPServer((HOST, self.port), Handler))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)

    def apply(self, request: Request) -> int:
        values = (request.body.decode(errors="replace"), self.name, request.headers["ce-id"])
        self.database.execute("insert into ratings_seen select %s where inbox_accept(%s, %s)", values)
        return 204

    def applied(self) -> list[str]:
        return list(self.sql("select array(select id from ratings_seen order by n)"))

    def await_applied(self, count: int, seconds: float = 60) -> None:
        until(f"{count} events", lambda: self.sql("select count(*) from ratings_seen") >= count, seconds)

    def stored_offsets(self) -> int:
        return int(self.sql("select coalesce(sum(next_offset), 0) from inbox_offsets"))

    def await_offsets(self, count: int, seconds: float = 60) -> None:
        until(f"the offsets to pass {count} records", lambda: self.stored_offsets() >= count, seconds)

    def waiting(self, condition: str = "true") -> int:
        return int(self.sql(f"select count(*) from inbox_waiting where {condition}"))

    def status(self) -> Any:
        return json.loads(self.try_run(f"brewctl inbox status --json --of {self.name}").stdout)[0]

    def assignments(self) -> list[int]:
        """The number of partitions of each member of the group."""
        group = self.admin.describe_consumer_groups([self.name])[self.name].result()
        return [len(member.assignment.topic_partitions) for member in group.members]

    def doctor(self, status: int = 0) -> str:
        return self.run(f"{self.receiver()} doctor", status)

    def dead_letters(self) -> list[str]:
        return [letter["why"] for letter in json.loads(self.run(f"brewctl dlq list --json --of {self.name}"))]

    def disconnect(self) -> None:
        self.on_server(f"alter database {self.name} allow_connections false")
        self.on_server(
            f"select pg_terminate_backend(pid, 5000) from pg_stat_activity where datname = '{self.name}'"
        )

    def allow_connections(self) -> None:
        self.on_server(f"alter database {self.name} allow_connections true")
        self.reconnect()

    def back_up(self) -> None:
        self.disconnect()
        self.on_server(f"create database {self.name}_backup template {self.name}")
        self.allow_connections()

    def restore(self) -> None:
        self.disconnect()
        self.on_server(f"drop database {self.name} with (force)")
        self.on_server(f"create database {self.name} template {self.name}_backup")
        self.reconnect()
