"""Drives the baseline into the state that README.md describes, and records its data and JSON output.

Usage: record_shop.py BINARIES LOG_FOLDER FIXTURES
"""

import json
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, chdir, closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, TopicPartition

from shop import GATEWAY, INVENTORY, ORDERS, PAYMENTS, PUBLISHER, Process, Shop, run, wait_until

HERE = Path(__file__).resolve().parent
PARTITIONS = 6
DEAD_LETTERS = "brew.orders.v1.inventory-service.dlq"
GROUPS = {
    "brew.orders.v1": [INVENTORY, PAYMENTS],
    "brew.inventory.v1": [ORDERS],
    "brew.payments.v1": [ORDERS],
    DEAD_LETTERS: [],
}
# With isolation, an event that violates a constraint would wait instead of becoming a dead letter.
HOLD_BEHIND_DEAD_LETTERS = {"CONSUMER__ISOLATE_FAILURES": "false", "CONSUMER__DEAD_LETTER_AGGREGATES_WAIT": "true"}
TYPES = {dict: "object", list: "array", str: "string", int: "integer", float: "float", bool: "boolean"}

# For each command, the types seen at each field path.
Outputs = dict[str, dict[str, str]]


class Scenario:
    def __init__(self, shop: Shop, binaries: Path) -> None:
        self.shop = shop
        self.binaries = binaries
        self.running: dict[str, Process] = {}
        self.env = {"USER": "operator", "BREW_OUTBOX_URL": shop.database_url(ORDERS)}

    def start(self, name: str, **overrides: str) -> None:
        """Starts a service, or restarts it with other settings."""
        if name in self.running:
            self.stop(name)
        self.running[name] = self.shop.start(self.binaries, name, **overrides)
        if name in (ORDERS, INVENTORY):
            self.env[f"BREW_{name.upper().replace('-', '_')}"] = f"http://{self.running[name].address}"

    def stop(self, name: str) -> None:
        self.running.pop(name).stop()

    def brew(self, arguments: str) -> str:
        return self.shop.brew(self.binaries, arguments, **self.env)

    def sql(self, service: str, statement: str) -> str:
        return run("psql", "-XAtc", statement, self.shop.database_url(service)).strip()

    def wait_for_row(self, service: str, rows: str) -> None:
        wait_until(rows, lambda: self.sql(service, f"select exists (select from {rows})") == "t")

    def place(self, number: int, request: str, until: str = "true") -> None:
        self.brew(f"order place {request} --key compatibility-key-{number}")
        self.wait_for_row(ORDERS, f"orders where id = {number} and {until}")

    @contextmanager
    def failing_stock_commits(self) -> Iterator[None]:
        """A temporary constraint turns `order.confirmed` into a dead letter that a redrive can apply."""
        table = "alter table reservations"
        self.sql(INVENTORY, f"{table} add constraint fault check (status <> 'committed') not valid")
        yield
        self.wait_for_row(INVENTORY, "dead_letter_waits")
        self.sql(INVENTORY, f"{table} drop constraint fault")

    def create_finished_orders(self) -> None:
        self.start(PUBLISHER)
        self.start(INVENTORY, **HOLD_BEHIND_DEAD_LETTERS)
        self.start(PAYMENTS, GATEWAY__TIMEOUT_MS="10000")
        # The provider is not running yet.
        self.start(ORDERS, ORDERS__ANSWER_TIMEOUT_MS="5000")
        self.place(1, "espresso", until="cancel_reason = 'timed_out'")
        self.start(ORDERS, ORDERS__ANSWER_TIMEOUT_MS="600000")
        self.start(GATEWAY)
        self.brew("stock add panettone 1")
        self.place(2, "latte=2 croissant", until="status = 'completed'")
        self.place(3, "panettone=7", until="status = 'cancelled'")
        self.place(4, "mocha --token tok_declined", until="status = 'cancelled'")
        self.place(5, "mocha --token tok_capture_declined", until="status = 'cancelled'")
        self.brew("verify --wait 60s")
        with self.failing_stock_commits():
            self.place(6, "americano", until="payment = 'captured'")
            self.brew("order cancel order-6")
            self.wait_for_row(INVENTORY, "dead_letter_waits having count(*) = 2")
        self.brew("dlq redrive --all --why fixed")
        self.brew("verify --wait 60s")

    def extend_locked_order(self, number: int) -> subprocess.Popen[bytes]:
        """Stalls the pipeline. The order's extension stays stored while the returned session holds its lock."""
        lock = f"select from orders where id = {number} for key share"
        command = ["psql", "-XqAt", "-c", "begin", "-c", lock, "-f", "-", self.shop.database_url(ORDERS)]
        session = self.shop.cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE))

        self.stop(INVENTORY)
        self.wait_for_row(ORDERS, "pipeline_probe where flowing_at < now() - interval '10 seconds'")
        self.start(INVENTORY, **HOLD_BEHIND_DEAD_LETTERS)
        self.wait_for_row(ORDERS, f"deadline_extensions where order_id = {number}")
        return session

    def create_open_orders(self) -> None:
        with self.failing_stock_commits():
            self.place(7, "cappuccino", until="payment = 'captured'")

        # Only this order's first event exceeds the lowered limit. Its cancellation is blocked behind it.
        self.start(PUBLISHER, KAFKA__MAX_MESSAGE_BYTES="1700")
        menu = "espresso americano cappuccino flat-white latte mocha croissant panettone"
        self.place(8, f"{menu} --customer {'ü' * 150}")
        self.wait_for_row(ORDERS, "outbox where parked_at is not null")
        self.brew("order cancel order-8")
        self.wait_for_row(ORDERS, "outbox where held and parked_at is null")

        # The provider books both calls, and payment-service dies while it waits for the responses.
        self.start(GATEWAY, MISBEHAVE__HANG_MS="60000")
        self.start(PAYMENTS, GATEWAY__TIMEOUT_MS="45000")
        self.place(9, "flat-white --token tok_timeout_once", until="stock = 'committed'")
        self.wait_for_row(GATEWAY, "ledger where reference = 'order-9' and operation = 'capture'")
        self.place(10, "latte --token tok_timeout_once", until="stock = 'reserved'")
        self.wait_for_row(GATEWAY, "ledger where reference = 'order-10'")
        lock = self.extend_locked_order(10)
        wait_until("all offsets are committed", lambda: is_consumed(self.shop.brokers))
        self.running.pop(PAYMENTS).kill()
        self.running.pop(GATEWAY).kill()
        self.wait_for_row(PAYMENTS, "gateway_calls where state = 'pending' having count(*) = 2")

        self.stop(INVENTORY)
        self.place(11, "espresso=2")
        self.wait_for_row(ORDERS, "outbox where aggregate_id = 'order-11' and published_at is not null")
        self.stop(PUBLISHER)
        self.place(12, "croissant=3")
        self.stop(ORDERS)
        lock.communicate()

    def json_fields(self, *commands: str) -> Outputs:
        return {command: describe_fields(self.brew(f"{command} --json")) for command in commands}

    def json_while_stopped(self) -> Outputs:
        unpublished = self.sql(ORDERS, "select id from outbox where published_at is null order by id")
        [dead_letter] = json.loads(self.brew("dlq list --json"))
        return self.json_fields(
            "audit",
            "dlq list",
            f"dlq show {DEAD_LETTERS} {dead_letter['at']}",
            "end-offsets",
            *(f"outbox explain {row}" for row in unpublished.split()),
            "outbox parked",
            "outbox status",
            "outbox status --count",
        )

    def json_while_running(self) -> Outputs:
        for name in (GATEWAY, PUBLISHER, INVENTORY, PAYMENTS, ORDERS):
            self.start(name)
        self.brew("outbox redrive --all")
        self.brew("dlq redrive --all")
        self.brew("verify --wait 90s")
        return self.json_fields(
            "load --rate 2 --duration 1s",
            "order cancel order-6",
            "order get order-2",
            "order list",
            "order place latte=2 croissant --key compatibility-key-2",
            "order watch order-2",
            "outbox find order-6",
            "reconcile --dry-run",
            "stock",
            "stock add latte 1",
            "stock list",
            "verify --wait 60s",
        )

    def json_without_shop(self) -> Outputs:
        for name in list(self.running):
            self.stop(name)
        with HTTPServer(("127.0.0.1", 0), JaegerStub) as jaeger, chdir(self.shop.logs):
            threading.Thread(target=jaeger.serve_forever, daemon=True).start()
            self.env["JAEGER_URL"] = f"http://127.0.0.1:{jaeger.server_port}"
            sizes = "--events 1000 --repeats 1 --latency 300ms --quiet-wait 0s --backlog 2000"
            outputs = self.json_fields(f"bench {sizes} --out bench", "outbox selftest", "trace order-1")
            jaeger.shutdown()
        return outputs


class JaegerStub(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write((HERE / "jaeger_response.json").read_bytes())


def describe_fields(output: str) -> dict[str, str]:
    fields: dict[str, list[str]] = {}
    for path, kind in sorted(set(field_types("$", json.loads(output)))):
        fields.setdefault(path, []).append(kind)
    return {path: "|".join(kinds) for path, kinds in fields.items()}


def store_json_fields(fixtures: Path, sections: dict[str, Outputs]) -> None:
    """Replaces `sections` in json_fields.json, and keeps the sections of the other recorders."""
    file = fixtures / "json_fields.json"
    stored = json.loads(file.read_bytes()) if file.exists() else {}
    write_fixture(file, json.dumps(stored | sections, indent=2) + "\n")


def write_fixture(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, encoding="utf-8")


def field_types(path: str, value: object) -> Iterator[tuple[str, str]]:
    yield path, TYPES.get(type(value), "null")
    if isinstance(value, dict):
        for name, field in value.items():
            yield from field_types(f"{path}.{name}", field)
    elif isinstance(value, list):
        for item in value:
            yield from field_types(f"{path}[]", item)


def kafka_client(brokers: str, group: str) -> closing[Consumer]:
    return closing(Consumer({"bootstrap.servers": brokers, "group.id": group, "enable.auto.commit": False}))


def committed_offsets(brokers: str, group: str, topic: str) -> list[int]:
    with kafka_client(brokers, group) as client:
        partitions = [TopicPartition(topic, partition) for partition in range(PARTITIONS)]
        return [max(position.offset, 0) for position in client.committed(partitions, 30)]


def end_offsets(brokers: str, topic: str) -> list[int]:
    with kafka_client(brokers, "fixtures") as client:
        return [client.get_watermark_offsets(TopicPartition(topic, n), 30)[1] for n in range(PARTITIONS)]


def is_consumed(brokers: str) -> bool:
    return all(
        committed_offsets(brokers, group, topic) == end_offsets(brokers, topic)
        for topic, groups in GROUPS.items()
        for group in groups
    )


def read_records(brokers: str, topic: str, groups: list[str]) -> Iterator[dict[str, object]]:
    committed = {group: committed_offsets(brokers, group, topic) for group in groups}
    with kafka_client(brokers, "fixtures") as client:
        for partition, end in enumerate(end_offsets(brokers, topic)):
            client.assign([TopicPartition(topic, partition, 0)])
            for offset in range(end):
                record: Any = client.poll(30)
                if record is None or record.offset() != offset:
                    raise RuntimeError(f"cannot read {topic} at {partition}:{offset}")
                yield {
                    "topic": topic,
                    "partition": partition,
                    "offset": offset,
                    "consumed_by": [group for group in committed if offset < committed[group][partition]],
                    "key": record.key().decode(),
                    "headers": [[name, value.decode()] for name, value in record.headers()],
                    "payload": record.value().decode(),
                }


def dump_database(url: str) -> str:
    """Returns plain SQL, without COPY, psql meta-commands or pg_dump's comment blocks."""
    dump = run("pg_dump", "--no-owner", "--no-privileges", "--column-inserts", "--rows-per-insert=1000", url)
    if "Dumped by pg_dump version 15" not in dump:
        raise RuntimeError("use pg_dump 15: a dump from a later version may not load on Postgres 15")
    dump = re.sub(r"^(--\n-- .*\n--|-- Dumped .*|\\(un)?restrict .*)\n", "", dump, flags=re.MULTILINE)
    return re.sub(r"\n{3,}", "\n\n", dump).strip() + "\n"


def main(binaries: Path, logs: Path, fixtures: Path) -> None:
    with ExitStack() as cleanup:
        shop = Shop(cleanup, logs)
        shop.migrate(binaries)
        scenario = Scenario(shop, binaries)
        scenario.create_finished_orders()
        scenario.create_open_orders()
        files = {
            f"databases/{service.replace('-', '_')}.sql": dump_database(shop.database_url(service))
            for service in (ORDERS, INVENTORY, PAYMENTS, GATEWAY)
        }
        records = [record for topic in GROUPS for record in read_records(shop.brokers, topic, GROUPS[topic])]
        files["records.jsonl"] = "".join(json.dumps(record) + "\n" for record in records)
        outputs = {
            "stopped": scenario.json_while_stopped(),
            "running": scenario.json_while_running(),
            "standalone": scenario.json_without_shop(),
        }
    store_json_fields(fixtures, outputs)
    for name, text in files.items():
        write_fixture(fixtures / name, text)


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
