"""Tests that a receiver joins its group only if the other members use its database."""

from contextlib import closing

from confluent_kafka import Consumer

from harness.application import Application, await_text
from harness.installation import admin_page, until
from harness.processes import Process

WAITING = "members that do not report to this database"


def staging_copy(app: Application) -> Application:
    """Copies the database while its receivers run. The copy has its own handler, but the same consumer and Kafka."""
    copy = app.enter_context(Application(app.supervisor.logs))
    app.back_up()
    app.on_server(f"alter database {app.name}_backup rename to {copy.name}_backup")
    copy.restore()
    copy.name = app.name
    copy.serve(copy.apply)
    return copy


def send_to_each_partition(app: Application, key: str) -> None:
    for partition in range(6):
        app.send(f"{key}{partition}:", partition=partition)


def await_ready(*receivers: Process) -> None:
    for receiver in receivers:
        await_text(receiver, "/readyz", "200 ok")


def test_receiver_of_a_copy_waits_while_production_runs(app: Application) -> None:
    app.serve(app.apply)
    production = app.start_receiver(kafka__client__client_id="ratings")
    await_ready(production)
    copy = staging_copy(app)

    staging = copy.start_receiver(kafka__client__client_id="ratings")
    await_text(staging, "/readyz", WAITING)
    send_to_each_partition(app, "a")
    app.await_applied(6)
    assert app.assignments() == [6]
    assert copy.applied() == []
    assert f"{WAITING}: ratings." in copy.doctor(status=1)
    assert WAITING in copy.status()["receiver_problem"]
    assert WAITING not in app.doctor()

    assert staging.stop() == 0
    staging.start()
    await_text(staging, "/readyz", WAITING)
    production.stop()
    copy.await_applied(6)


def test_receivers_of_one_database_start_together_and_after_a_crash_or_a_restore(app: Application) -> None:
    app.serve(app.apply)
    app.back_up()
    first, second = app.start_receiver(), app.start_receiver()
    until("both members", lambda: app.assignments() == [3, 3])

    # The backup has none of the members' reports.
    app.restore()
    third = app.start_receiver()
    until("three members", lambda: app.assignments() == [2, 2, 2])
    await_ready(first, second, third)

    first.kill()
    successor = app.start_receiver()
    until("the successor's start", lambda: "receiving" in successor.log_file.read_text())
    assert WAITING not in successor.log_file.read_text()


def test_member_without_an_id_is_foreign_only_if_its_offsets_are_ahead(app: Application) -> None:
    app.serve(app.apply)
    copy = staging_copy(app)
    send_to_each_partition(app, "a")
    production = app.start_receiver()
    app.await_offsets(6)
    production.stop()

    settings = {
        "bootstrap.servers": app.environment["KAFKA_BROKERS"],
        "group.id": app.name,
        "enable.auto.commit": False,
        "partition.assignment.strategy": "cooperative-sticky",
    }
    with closing(Consumer(settings)) as older:
        older.subscribe([app.name])
        until("the older member", lambda: not older.poll(0.1) and app.assignments() == [6])

        staging = copy.start_receiver()
        await_text(staging, "/readyz", WAITING)
        production.start()
        until("the rollout", lambda: not older.poll(0.1) and app.assignments() == [3, 3])
        await_ready(production)
        assert WAITING in admin_page(staging, "/readyz")
