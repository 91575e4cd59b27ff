"""The workload. Each transaction records its events in `written`, which also settles an unacknowledged commit."""

import secrets
import time
from random import Random
from threading import Event

import psycopg
from psycopg.types.json import Jsonb

from .sources import Source, source_of
from .system import System

WRITERS_PER_SOURCE = 2
ROLLBACK_SHARE = 0.05
LARGE_SHARE = 0.01
LARGE_BYTES = 200_000
CANCEL_SHARE = 0.1

RECORD = """
    insert into written (key, due_at) select %s, clock_timestamp() + make_interval(secs => %s)
    returning number, due_at"""
# The oldest timer that may still wait is the most likely to race with its firing.
CANCEL = """
    with oldest as (select min(number) from written where key = %(key)s and due_at > now() - interval '0.1 s'),
         cancelled as materialized (select min from oldest where min is not null and outbox_cancel(min::text))
    delete from written where key = %(key)s and number in (select min from cancelled)"""


def append(database: psycopg.Connection, key: str, size: int = 100, poisons: str = "") -> int:
    """Returns the event's number. The key's lock makes the numbers ascend in commit order."""
    source = source_of(key)
    database.execute("select pg_advisory_xact_lock(1, hashtext(%s))", [key])
    [(number, due_at)] = database.execute(RECORD, [key, source.delay_seconds])

    payload = Jsonb(
        {"key": key, "number": number, "poisons": poisons, "padding": secrets.token_hex(size // 2)}
    )
    statement = source.append.format(tenant=int(key[-1]) % 2)
    database.execute(statement.encode(), {"key": key, "number": number, "due_at": due_at, "payload": payload})
    return int(number)


def write_until(stopping: Event, system: System, source: Source, random: Random) -> None:
    interval = WRITERS_PER_SOURCE / system.plan.rate
    while not stopping.is_set():
        try:
            with system.connect(source.name) as database:
                while not stopping.wait(random.uniform(0, 2 * interval)):
                    _write_transaction(database, source, random)
        except psycopg.OperationalError:
            time.sleep(0.5)


def _write_transaction(database: psycopg.Connection, source: Source, random: Random) -> None:
    keys = source.key_names()
    key = random.choice([keys[0], random.choice(keys)])
    with database.transaction(force_rollback=random.random() < ROLLBACK_SHARE):
        # Waiting for a long transaction would pause the other keys.
        if database.execute("select pg_try_advisory_xact_lock(1, hashtext(%s))", [key]).fetchone() != (True,):
            return

        append(database, key, LARGE_BYTES if random.random() < LARGE_SHARE else 100)
        if source.delay_seconds and random.random() < CANCEL_SHARE:
            database.execute(CANCEL, {"key": key})
