"""An application with an inbox, an outbox and a topic, and the handlers that a receiver can post to."""

import json
import ssl
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition

from harness.installation import PROGRAMS, Installation, until
from harness.network import HOST, free_port
from harness.processes import Process

HANDLERS = PROGRAMS.parent / "handlers"
COMMANDS = {
    "python": f"{sys.executable} {HANDLERS}/handle.py",
    "go": f"{HANDLERS}/go/handle",
    "typescript": f"/usr/bin/env -C {HANDLERS}/node node --import tsx handle.ts",
    "java": f"/usr/bin/env java -cp {HANDLERS}/java/lib/* {HANDLERS}/java/Handle.java",
}


@dataclass
class Request:
    headers: dict[str, str]
    body: bytes


class Application(Installation):
    """Its topic, its consumer and its outbox have its name."""

    def __init__(self, logs: Path) -> None:
        super().__init__(logs)
        self.port = free_port()
        self.handler_url = f"http://{HOST}:{self.port}/events"
        self.environment |= {"CONSUMER_NAME": self.name, "PORT": str(self.port)}
        self.run(f"outbox-publisher migrate --inbox --name {self.name}")
        self.run(f"brewctl topics --topic {self.name}")
        self.sql("create table ratings_seen (id text, n serial, at timestamptz default clock_timestamp())")
        self.producer = Producer({"bootstrap.servers": self.environment["KAFKA_BROKERS"], "linger.ms": 0})
        self.requests: list[Request] = []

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

    def send(self, *events: str) -> None:
        """An event such as `a1` has that id and body, and the key `a`. All share one partition."""
        for event in events:
            self.producer.produce(self.name, event, event[0], 0, headers=[("event-id", event)])
        self.producer.flush()

    def commit_offset(self, offset: int) -> None:
        """Acts as a consumer with its own Kafka client, on the partition of `send`."""
        settings = {"bootstrap.servers": self.environment["KAFKA_BROKERS"], "group.id": self.name}
        with closing(Consumer(settings)) as group:
            group.commit(offsets=[TopicPartition(self.name, 0, offset)], asynchronous=False)

    def serve(self, answer: Callable[[Request], int], tls: ssl.SSLContext | None = None) -> None:
        requests = self.requests

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                request = Request(dict(self.headers), self.rfile.read(int(self.headers["content-length"])))
                requests.append(request)
                self.send_response(answer(request))
                self.send_header("location", "/elsewhere")
                self.end_headers()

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
