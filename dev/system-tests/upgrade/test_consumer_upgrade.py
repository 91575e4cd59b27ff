"""Upgrades a Rust consumer from the baseline and rolls it back. BREW_BASELINE_BIN has the old programs."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread

import pytest
from confluent_kafka import Consumer, TopicPartition

from harness.application import Application
from harness.installation import PROGRAMS, until
from harness.processes import Process

OLD = os.environ.get("BREW_BASELINE_BIN", "")
BY_EVENT_ID = {"EVENT_ID_HEADER": "event-id"}


@contextmanager
def writing(app: Application) -> Iterator[None]:
    stopping = Event()

    def write() -> None:
        while not stopping.wait(0.02):
            app.sql(f"""select outbox_append('c' || n % 20, '{app.name}', jsonb_build_object('id', n::text))
                          from nextval('numbers') n""")

    thread = Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()


def repeat_all_records(app: Application) -> None:
    """Sends a copy of every record so far, and waits until the group has passed the copies."""
    reader = Consumer({"bootstrap.servers": app.environment["KAFKA_BROKERS"], "group.id": f"{app.name}-reader"})
    partitions = [TopicPartition(app.name, number, 0) for number in range(6)]

    def count_records() -> int:
        return sum(reader.get_watermark_offsets(partition, 10)[1] for partition in partitions)

    reader.assign(partitions)
    for record in reader.consume(count_records(), 30):
        partition = record.partition() or 0
        app.producer.produce(app.name, record.value(), record.key(), partition, headers=record.headers())
    app.producer.flush()
    app.await_offsets(count_records())
    reader.close()


@pytest.mark.parametrize(("old_form", "new_form"), [({}, {}), (BY_EVENT_ID, {}), ({}, BY_EVENT_ID)])
def test_inbox_of_either_form_applies_no_event_again(
    app: Application, old_form: dict[str, str], new_form: dict[str, str]
) -> None:
    def start(programs: object, form: dict[str, str]) -> Process:
        return app.start(f"{programs}/examples/consume", KAFKA_TOPIC=app.name, **form)

    app.sql("""drop schema public cascade; create schema public;
               create table ratings_seen (id text, n serial); create sequence numbers""")
    app.run(f"{OLD}/outbox-publisher migrate --inbox --name {app.name}")
    app.start(f"{OLD}/outbox-publisher")

    with writing(app):
        old = start(OLD, old_form)
        app.await_applied(50)
        app.run("outbox-publisher migrate --inbox")
        new = start(PROGRAMS, new_form)
        until("both members", lambda: app.assignments() == [3, 3])
        repeat_all_records(app)
        assert old.stop() == 0
        repeat_all_records(app)

        old.start()
        until("both members", lambda: app.assignments() == [3, 3])
        assert new.stop() == 0
        repeat_all_records(app)

    written = app.sql("select last_value from numbers")
    app.await_applied(written)
    applied = [int(number) for number in app.applied()]
    assert sorted(applied, key=lambda number: number % 20) == sorted(range(1, written + 1), key=lambda n: n % 20)
    assert app.dead_letters() == []
