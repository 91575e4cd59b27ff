"""The SQL that rating_handler.py and rating_consumer.py share. EFFECT selects one of `EFFECTS`."""

import os
from typing import Any
from zlib import crc32

from psycopg import Connection

NAME = os.environ["CONSUMER_NAME"]
SHARED_ROWS = 100


def insert_each(database: Connection, ratings: list[Any]) -> None:
    for rating in ratings:
        database.execute("insert into ratings_seen (id) values (%s)", (rating["id"],))


def insert_all(database: Connection, ratings: list[Any]) -> None:
    ids = [rating["id"] for rating in ratings]
    database.execute("insert into ratings_seen (id) select unnest(%s::text[])", (ids,))


def update_shared(database: Connection, ratings: list[Any]) -> None:
    """Locks shared rows in no fixed order, so concurrent batches deadlock. Single events cannot."""
    for rating in ratings:
        insert_each(database, [rating])
        database.execute(
            "insert into totals values (%s, 1) on conflict (id) do update set total = totals.total + 1",
            (crc32(rating["id"].encode()) % SHARED_ROWS,),
        )


EFFECTS = {"each": insert_each, "all": insert_all, "shared": update_shared}
effect = EFFECTS[os.environ["EFFECT"]]


def apply_one(database: Connection, event_id: str, rating: Any) -> None:
    if database.execute("select inbox_accept(%s, %s)", (NAME, event_id)).fetchone() == (True,):
        effect(database, [rating])


def apply_batch(database: Connection, ratings: dict[str, Any]) -> None:
    accepted = database.execute("select inbox_accept_batch(%s, %s)", (NAME, list(ratings))).fetchall()
    effect(database, [ratings[event_id] for (event_id,) in accepted])
