"""Appends a Protobuf event and a tombstone, and reads both back from Kafka.

Usage: DATABASE_URL=... KAFKA_BROKERS=... python3 protobuf.py EMPTY_TOPIC
A publisher must be running, and binary payloads must be enabled.
"""

import os
import sys

import psycopg
from confluent_kafka import Consumer
from google.protobuf.wrappers_pb2 import BytesValue

topic: str = sys.argv[1]
values: list[bytes | None] = [BytesValue(value=bytes(range(256))).SerializeToString(), b"", None]

with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
    for value in values:
        connection.execute("select brew.outbox_append_bytes('cup-1', %s, %s, 'application/protobuf')", (topic, value))

settings = {"bootstrap.servers": os.environ["KAFKA_BROKERS"], "group.id": topic, "auto.offset.reset": "earliest"}
consumer = Consumer(settings)
consumer.subscribe([topic])
received = [record.value() for record in consumer.consume(len(values), timeout=60)]
consumer.close()
assert received == values, received
