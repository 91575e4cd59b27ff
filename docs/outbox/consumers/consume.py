"""Applies each event of KAFKA_TOPIC once. Needs confluent-kafka and psycopg 3. See ../consumers.md."""

import json
import os
import time
from datetime import UTC, datetime

import psycopg
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)
from psycopg.errors import (
    ForeignKeyViolation,
    ProgramLimitExceeded,
    UniqueViolation,
    WithCheckOptionViolation,
)

BROKERS, TOPIC, NAME = os.environ["KAFKA_BROKERS"], os.environ["KAFKA_TOPIC"], os.environ["CONSUMER_NAME"]
Headers = list[tuple[str, "str | bytes | None"]]
RETRY_SECONDS = 300
REFUSALS = (psycopg.DataError, psycopg.IntegrityError, WithCheckOptionViolation, ProgramLimitExceeded)

database = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
producer = Producer({"bootstrap.servers": BROKERS, "enable.idempotence": True})
consumer = Consumer({
    "bootstrap.servers": BROKERS,
    "group.id": NAME,
    "isolation.level": "read_committed",
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "session.timeout.ms": 6000,
    "heartbeat.interval.ms": 2000,
})


def headers_of(record: Message) -> Headers:
    """confluent-kafka can read no header of a record in which one name is not UTF-8."""
    try:
        headers = record.headers() or []
    except (UnicodeDecodeError, SystemError):
        return []
    return list(headers.items() if isinstance(headers, dict) else headers)


def decode(record: Message, headers: Headers) -> tuple[str, str]:
    """Returns the event id and the rating id. Raises ValueError if the record is unreadable."""
    event_id = dict(headers).get("event-id")
    if not isinstance(event_id, bytes) or not event_id or b"\0" in event_id:
        raise ValueError("no valid event-id header")
    payload = json.loads((record.value() or b"").decode())
    rating_id = payload.get("id") if isinstance(payload, dict) else None
    if not isinstance(rating_id, str) or b"\0" in rating_id.encode():  # Postgres cannot store NUL.
        raise ValueError("no valid id in the payload")
    return event_id.decode(), rating_id


def dead_letter(record: Message, headers: Headers, reason: str) -> None:
    """Copies the record to the dead letter topic, and waits for Kafka's acknowledgement."""
    results: list[KafkaError | None] = []
    producer.produce(f"{TOPIC}.{NAME}.dlq", key=record.key(), value=record.value(), headers=[
        *headers,
        ("dead-letter-reason", reason),
        ("dead-letter-at", datetime.now(UTC).isoformat()),
        ("dead-letter-origin", f"{TOPIC}/{record.partition()}/{record.offset()}"),
        ("dead-letter-consumer", NAME),
    ], on_delivery=lambda error, _: results.append(error))
    producer.flush()
    if results != [None]:
        raise KafkaException(*results)


def may_retry(position: tuple[int, int]) -> bool:
    return time.monotonic() < failing_since.setdefault(position, time.monotonic()) + RETRY_SECONDS


failing_since: dict[tuple[int, int], float] = {}
consumer.subscribe([TOPIC])
while True:
    record = consumer.poll(1.0)
    if record is None:
        continue
    if record.error():
        raise KafkaException(record.error())
    headers = headers_of(record)
    position = (record.partition() or 0, record.offset() or 0)
    try:
        event_id, rating_id = decode(record, headers)
        with database.transaction():
            if database.execute("select brew.inbox_accept(%s, %s)", (NAME, event_id)).fetchone() == (True,):
                database.execute("insert into ratings_seen (id) values (%s)", (rating_id,))
    # Any other database error ends the process. After a restart, Kafka delivers the record again.
    except (ValueError, RecursionError, *REFUSALS) as error:
        # A missing parent row may arrive in another partition, which continues after the seek.
        if isinstance(error, (ForeignKeyViolation, UniqueViolation, ProgramLimitExceeded)) and may_retry(position):
            time.sleep(1)
            consumer.seek(TopicPartition(TOPIC, *position))
            continue
        dead_letter(record, headers, str(error)[:1000])
    failing_since.pop(position, None)
    # Commit the offset last. If this commit fails, the inbox skips the redelivered record.
    consumer.commit(message=record)
