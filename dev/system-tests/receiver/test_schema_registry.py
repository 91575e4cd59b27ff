"""Tests the recipe of docs/outbox/schema-registry.md."""

import json
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
from confluent_kafka import Consumer
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import MessageField, SerializationContext
from flask import Flask, request
from werkzeug.serving import make_server

from harness.application import TOKEN
from harness.installation import Installation, page, until
from harness.network import HOST, Proxy, free_port
from harness.processes import Command

EXAMPLE = Path(__file__).resolve().parents[3] / "docs/outbox/schema-registry"
ORIGINAL = json.loads((EXAMPLE / "rating.avsc").read_text())
# The new field comes first, so a reader that ignores the writer's schema fails.
EVOLVED = ORIGINAL | {"fields": [{"name": "comment", "type": "string", "default": ""}, *ORIGINAL["fields"]]}
INCOMPATIBLE = ORIGINAL | {"fields": ORIGINAL["fields"][:-1]}


def mock_registry() -> Flask:
    """Serves Confluent's in-memory mock over HTTP, so that several processes can use the real client."""
    mock = SchemaRegistryClient.new_client({"url": "mock://"})
    server = Flask(__name__)

    @server.post("/subjects/<subject>/versions")
    def register(subject: str) -> dict[str, object]:
        return {"id": mock.register_schema(subject, Schema(request.get_json()["schema"]))}

    @server.get("/schemas/ids/<int:schema_id>")
    def get_schema(schema_id: int) -> dict[str, object]:
        return {"schema": mock.get_schema(schema_id).schema_str}

    @server.errorhandler(SchemaRegistryError)
    def report(error: SchemaRegistryError) -> tuple[dict[str, object], int]:
        return {"error_code": error.error_code, "message": error.error_message}, error.http_status_code

    return server


class Recipe(Installation):
    """The example's writer and handler, with Brew in the schema `brew`."""

    def start_registry(self) -> None:
        server = make_server(HOST, free_port(), mock_registry(), threaded=True)
        Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        self.registry_link = Proxy(server.port)
        self.registry_url = f"http://{HOST}:{self.registry_link.port}"

    def install(self) -> None:
        self.sql("create table ratings (id text primary key, stars integer)")
        self.sql("create table ratings_seen (id text, stars integer, n serial)")
        self.example_environment = {
            # The role is named brew, so its default search_path would hide a missing `brew.`.
            "PGOPTIONS": "-c search_path=public",
            "DATABASE_URL": self.url,
            "SCHEMA_REGISTRY_URL": self.registry_url,
            "TOPIC": self.name,
            "CONSUMER_NAME": self.name,
        }

        self.environment |= {"DATABASE_URL": f"{self.url}?schema=brew", "BREW__HANDLER__TOKEN": TOKEN}
        self.run(f"outbox-publisher migrate --inbox --name {self.name}")
        self.run("brewctl outbox enable-binary")
        self.run(f"brewctl topics --topic {self.name}")

    def start_consuming(self) -> None:
        port = free_port()
        self.start(f"{sys.executable} {EXAMPLE}/handle_avro.py", PORT=str(port), **self.example_environment)
        until("the handler", lambda: page(f"{HOST}:{port}", "/"))
        assert page(f"{HOST}:{port}", "/events", "no token").startswith("401")
        self.start(
            f"inbox-receiver --consumer {self.name} --topic {self.name} --url http://{HOST}:{port}/events",
            BREW__HANDLER__MAX_RETRY_DELAY_MS="500",
        )

    def write(self, schema: object, **fields: object) -> bool:
        """Runs the writer, and returns whether it succeeded."""
        schema_file = self.supervisor.logs / "writer.avsc"
        schema_file.write_text(json.dumps(schema))
        rating = json.dumps({"customer": "customer-7", "stars": 5} | fields)
        writer = Command(
            [sys.executable, EXAMPLE / "write_avro.py", schema_file, rating], self.example_environment
        )
        return self.supervisor.try_run("writer", writer).returncode == 0

    def publish(self) -> None:
        self.run("outbox-publisher --exit-when-drained")

    def await_applied(self, *expected: tuple[str, int]) -> None:
        query = "select id, stars from ratings_seen order by n"
        until(f"the ratings {expected}", lambda: tuple(self.database.execute(query)) == expected)

    def waiting(self, condition: str = "true") -> Any:
        return self.sql(f"select count(*) from brew.inbox_waiting where {condition}")


@pytest.fixture
def recipe(logs: Path) -> Iterator[Recipe]:
    with Recipe(logs) as recipe:
        recipe.start_registry()
        recipe.install()
        recipe.start_consuming()
        yield recipe


def test_avro_of_two_schema_versions_reaches_the_handler_and_a_plain_consumer(recipe: Recipe) -> None:
    assert recipe.write(ORIGINAL, id="r-1")
    assert recipe.write(EVOLVED, id="r-2", stars=3, comment="tiède")
    recipe.publish()
    recipe.await_applied(("r-1", 5), ("r-2", 3))

    settings = {
        "bootstrap.servers": recipe.environment["KAFKA_BROKERS"],
        "group.id": f"{recipe.name}-plain",
        "auto.offset.reset": "earliest",
    }
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe([recipe.name])
        records = consumer.consume(2, timeout=60)

    deserialize = AvroDeserializer(SchemaRegistryClient({"url": recipe.registry_url}), json.dumps(EVOLVED))
    context = SerializationContext(recipe.name, MessageField.VALUE)
    assert [record.key() for record in records] == [b"customer-7"] * 2
    assert [deserialize(record.value(), context) for record in records] == [
        {"id": "r-1", "customer": "customer-7", "stars": 5, "comment": ""},
        {"id": "r-2", "customer": "customer-7", "stars": 3, "comment": "tiède"},
    ]


def test_avro_registry_outage_delays_only_uncached_schemas(recipe: Recipe) -> None:
    assert recipe.write(ORIGINAL, id="first")
    recipe.publish()
    recipe.await_applied(("first", 5))
    assert recipe.write(EVOLVED, id="uncached")
    assert recipe.write(ORIGINAL, id="cached", customer="customer-8")

    recipe.registry_link.cut()
    assert not recipe.write(ORIGINAL, id="refused")
    assert recipe.sql("select count(*) from ratings") == recipe.sql("select count(*) from brew.outbox") == 3
    recipe.publish()
    recipe.await_applied(("first", 5), ("cached", 5))
    until("the failure", lambda: recipe.waiting("not is_parked and last_error like '%500%'") == 1)

    recipe.registry_link.restore()
    recipe.await_applied(("first", 5), ("cached", 5), ("uncached", 5))


def test_avro_handler_parks_only_undecodable_records(recipe: Recipe) -> None:
    assert recipe.write(ORIGINAL, id="valid")
    assert recipe.write(INCOMPATIBLE, id="no-stars", customer="customer-8")
    prefix = b"\0\0\0\0\x01"  # The magic byte, and the id of ORIGINAL.
    undecodable = [b"", b'{"id": "JSON"}', prefix + b"\x10cut", prefix + b"\x80", prefix + b"\x02\xff"]
    unknown_schema = b"\0\0\0\0\x63data"
    for key, value in enumerate([*undecodable, unknown_schema, None]):
        recipe.database.execute("select brew.outbox_append_bytes(%s, %s, %s)", (str(key), recipe.name, value))
    recipe.publish()

    recipe.await_applied(("valid", 5))
    parked = len(undecodable) + 1  # With the record of INCOMPATIBLE.
    until("the rejections", lambda: recipe.waiting("is_parked and last_error like '%undecodable%'") == parked)
    until("the retry", lambda: recipe.waiting("not is_parked and last_error like '%Schema Not Found%'") == 1)
    until("the tombstone", lambda: recipe.sql("select count(*) from brew.processed_outbox_ids") == 2)
