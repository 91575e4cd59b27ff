"""Stores a rating and appends it as Avro. See ../schema-registry.md.

Usage: DATABASE_URL=... SCHEMA_REGISTRY_URL=... python3 write_avro.py SCHEMA_FILE RATING_JSON
Needs the table ratings (id text primary key, stars integer).
"""

import json
import os
import sys
from pathlib import Path
from typing import TypedDict

import psycopg
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

TOPIC = os.environ.get("TOPIC", "ratings")


class Rating(TypedDict):
    id: str
    customer: str
    stars: int


def rate(database: psycopg.Connection, serialize: AvroSerializer, rating: Rating) -> None:
    # The serializer can call the registry, so it runs before the transaction takes any lock.
    value = serialize(rating, SerializationContext(TOPIC, MessageField.VALUE))

    with database.transaction():
        database.execute("insert into ratings (id, stars) values (%s, %s)", (rating["id"], rating["stars"]))
        database.execute(
            "select brew.outbox_append_bytes(%s, %s, %s, 'application/avro', 'coffee.rated')",
            (rating["customer"], TOPIC, value),
        )


if __name__ == "__main__":
    schema_file, rating_json = sys.argv[1:]
    registry = SchemaRegistryClient({"url": os.environ["SCHEMA_REGISTRY_URL"], "timeout": 5, "max.retries": 1})
    serializer = AvroSerializer(registry, Path(schema_file).read_text())
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        rate(connection, serializer, json.loads(rating_json))
