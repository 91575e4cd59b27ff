"""Records a receiver's inbox and Kafka records, with each kind of waiting event, a gap and two stored problems.

Usage: record_receiver.py BINARIES LOG_FOLDER FIXTURES
"""

import json
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from uuid import UUID

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from record_outboxes import Outbox
from record_shop import (
    PARTITIONS,
    committed_offsets,
    dump_database,
    end_offsets,
    kafka_client,
    read_records,
    store_json_fields,
    write_fixture,
)
from shop import PUBLISHER, RECEIVER, Shop, run, wait_until

CONSUMER = "compat-bowls"
FAILING_EVENTS = {"cup-1=2": 422, "cup-3=1": 500}
REFUSE_DELETES = """
    create function refuse() returns trigger language plpgsql as $$ begin raise 'ids must stay'; end $$;
    create trigger refuse before delete on processed_outbox_ids execute function refuse()"""


def start_handler(cleanup: ExitStack, inbox: str) -> str:
    """Returns the URL of a handler that accepts every event except FAILING_EVENTS."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            if status := FAILING_EVENTS.get(f"{self.headers['ce-subject']}={body.decode()}"):
                self.send_response_only(status)
            else:
                event_id = UUID(self.headers["ce-id"])
                run("psql", "-Xc", f"select inbox_accept('{CONSUMER}', '{event_id}')", inbox)
                self.send_response_only(204)
            self.end_headers()

    server = cleanup.enter_context(HTTPServer(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    cleanup.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}/events"


def append(outbox: Outbox, key: str, *numbers: int) -> None:
    for number in numbers:
        outbox.sql(f"select outbox_append('{key}', '{outbox.topic}', '{number}')")


def receive_all(outbox: Outbox, handler: str) -> None:
    shop, topic = outbox.shop, outbox.topic
    receiver = shop.start(outbox.binaries, RECEIVER, CONSUMER=CONSUMER, TOPICS=topic, HANDLER__URL=handler)
    ends = end_offsets(shop.brokers, topic)
    wait_until("all offsets are committed", lambda: committed_offsets(shop.brokers, CONSUMER, topic) == ends)
    receiver.stop()


def store_problems(outbox: Outbox, handler: str, inbox: str, stop_handler: Callable[[], None]) -> None:
    """Makes the receiver store why it cannot prune, and why it is not ready."""

    def wait_for_row(rows: str) -> None:
        wait_until(rows, lambda: run("psql", "-XAtc", f"select exists (select from {rows})", inbox).strip() == "t")

    run("psql", "-Xc", REFUSE_DELETES, inbox)
    settings = {"CONSUMER": CONSUMER, "TOPICS": outbox.topic, "HANDLER__URL": handler, "INBOX__PRUNE_EVERY_MS": "200"}
    receiver = outbox.shop.start(outbox.binaries, RECEIVER, **settings)

    wait_for_row("inbox_offsets where pruning_problem is not null")
    stop_handler()
    wait_for_row("inbox_consumers where problem like 'unavailable:%'")
    receiver.stop()
    run("psql", "-Xc", "drop function refuse cascade", inbox)


def delete_records(brokers: str, topic: str, ends: list[int]) -> None:
    admin = AdminClient({"bootstrap.servers": brokers})
    positions = [TopicPartition(topic, partition, end) for partition, end in enumerate(ends)]
    for deletion in admin.delete_records(positions).values():
        deletion.result()


def describe_group(brokers: str, group: str, topic: str) -> dict[str, object]:
    with kafka_client(brokers, group) as client:
        positions = client.committed([TopicPartition(topic, n) for n in range(PARTITIONS)], 30)
    committed = [position for position in positions if position.offset >= 0]
    [metadata] = {position.metadata for position in committed}
    offsets = {position.partition: position.offset for position in committed}
    return {"offsets": {topic: offsets}, "metadata": metadata or ""}


def main(binaries: Path, logs: Path, fixtures: Path) -> None:
    with ExitStack() as cleanup:
        shop = Shop(cleanup, logs)
        outbox = Outbox(shop, binaries, fixtures.name, "receiver")
        outbox.migrate()
        inbox = shop.database_url(RECEIVER)
        run("psql", "-Xc", "create database inbox_receiver", shop.postgres)
        outbox.run(PUBLISHER, "migrate --inbox --no-outbox", DATABASE_URL=inbox)

        append(outbox, "cup-1", 1, 2, 3, 4)
        append(outbox, "cup-2", 1)
        append(outbox, "cup-3", 1)
        outbox.drain()
        serving = cleanup.enter_context(ExitStack())
        handler = start_handler(serving, inbox)
        receive_all(outbox, handler)

        append(outbox, "cup-2", 2)
        outbox.drain()
        gap_ends = end_offsets(shop.brokers, outbox.topic)
        append(outbox, "cup-2", 3)
        outbox.drain()

        # The test also needs the deleted records, to put the others at their offsets.
        records = [
            *read_records(shop.brokers, outbox.topic, [CONSUMER]),
            *read_records(shop.brokers, f"{outbox.topic}.{CONSUMER}.dlq", []),
        ]
        delete_records(shop.brokers, outbox.topic, gap_ends)
        receive_all(outbox, handler)
        store_problems(outbox, handler, inbox, serving.close)

        folder = fixtures / "receiver"
        write_fixture(folder / "inbox.sql", dump_database(inbox))
        write_fixture(folder / "records.jsonl", "".join(json.dumps(record) + "\n" for record in records))
        write_fixture(folder / "group.json", json.dumps(describe_group(shop.brokers, CONSUMER, outbox.topic)) + "\n")
        outbox.env["DATABASE_URL"] = inbox
        commands = ["dlq list", "inbox status", "inbox pause --dry-run", "inbox redrive --all --dry-run"]
        outputs = outbox.json_fields(*(f"{command} --of {CONSUMER}" for command in commands))
        store_json_fields(fixtures, {"receiver": outputs})


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
