"""The receiver's peer in bench_batches.py: one process with its own Kafka client and no failure handling.

Usage: rating_consumer.py TOPIC BATCH
"""

import json
import os
import sys

import psycopg
from confluent_kafka import Consumer, KafkaException
from rating_effects import NAME, apply_batch

TOPIC = sys.argv[1]
BATCH = int(sys.argv[2])

database = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
consumer = Consumer(
    {
        "bootstrap.servers": os.environ["KAFKA_BROKERS"],
        "group.id": NAME,
        "auto.offset.reset": "earliest",
        "enable.auto.offset.store": False,
    }
)
consumer.subscribe([TOPIC])

while True:
    records = consumer.consume(BATCH, 0.1)
    if not records:
        continue

    ratings = {}
    for record in records:
        if record.error():
            raise KafkaException(record.error())
        event_id = dict(record.headers() or [])["event-id"]
        assert isinstance(event_id, bytes)
        ratings[event_id.decode()] = json.loads(record.value() or b"")

    with database.transaction():
        apply_batch(database, ratings)

    # The client commits stored offsets in the background, which is cheaper than a commit for each batch.
    for last in {record.partition(): record for record in records}.values():
        consumer.store_offsets(last)
