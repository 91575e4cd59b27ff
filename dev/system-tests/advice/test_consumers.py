"""The findings about a consumer."""

from datetime import UTC, datetime, timedelta
from threading import Event, Thread
from typing import Any

import pytest
from confluent_kafka import Producer

from harness.application import Request
from harness.installation import until
from harness.processes import Process
from harness.watching import await_gauge, watch

from .site import Member, Site


class Handler:
    """Answers with `status` while that is set."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.status = 0
        site.serve(self.answer)

    def answer(self, request: Request) -> int:
        return self.status or self.site.apply(request)


@pytest.fixture
def handler(site: Site) -> Handler:
    return Handler(site)


@pytest.fixture
def receiver(site: Site, handler: Handler) -> Process:
    """Starts a healthy pipeline."""
    site.start_publisher()
    process = site.start_receiver()
    site.write(5)
    site.await_applied(5)
    return process


def test_stopped_consumer(site: Site, receiver: Process) -> None:
    receiver.stop()
    site.write(5)

    output = site.follow("not-consuming", "No member of the group is running")
    assert f"5 in {site.name}" in output
    receiver.start()
    site.assert_repaired()


def test_stopped_handler(site: Site) -> None:
    site.start_publisher()
    site.start_receiver()
    site.write(20)

    site.follow("not-consuming", "Connection refused", seconds=120)
    site.serve(site.apply)
    site.assert_repaired()


def test_failing_handler(site: Site, handler: Handler, receiver: Process) -> None:
    handler.status = 500
    site.write(1)

    output = site.follow("retrying-events", "out of milk")
    handler.status = 0
    site.accept(output, "inbox redrive")
    site.assert_repaired()


@pytest.mark.parametrize("cure", ["redrive", "discard"])
def test_rejected_event(site: Site, handler: Handler, receiver: Process, cure: str) -> None:
    handler.status = 422
    site.write(2, key="ada")

    output = site.follow("parked-events", "out of milk")
    handler.status = 0
    site.accept(output, f"inbox {cure}")
    site.assert_repaired(given_up=int(cure == "discard"))


def test_events_wait_for_a_stopped_receiver(site: Site, handler: Handler, receiver: Process) -> None:
    handler.status = 422
    site.write(2, key="ada")
    until("both events", lambda: site.waiting() == 2 and site.status()["parked"])
    receiver.stop()
    handler.status = 0
    site.run("brewctl inbox discard --all --why test")
    site.sql("update inbox_waiting set next_attempt_at = now() - interval '6 minutes'")

    site.follow("old-waiting-events", "No member of the group is running")
    receiver.start()
    site.assert_repaired(given_up=1)


def test_paused_consumer(site: Site, receiver: Process) -> None:
    site.run("brewctl inbox pause --why migrating")
    site.write(5)

    site.accept(site.follow("consumer-paused", "migrating"), "inbox resume")
    site.assert_repaired()


def test_killed_rename_and_replay(site: Site, receiver: Process) -> None:
    site.await_offsets(5)
    receiver.stop()
    console = site.start_console()
    options = f'--of {site.name} --url "$SALES"'

    site.shell.try_run(f"FAILPOINTS=rename-copied=return brewctl inbox rename {site.name}-new {options}")
    await_gauge(console, "stopped", site.name, 1)
    site.accept(site.follow("unfinished-change", "has not finished"), "inbox rename")
    site.shell.run(f'brewctl inbox rename {site.name} --of {site.name}-new --url "$SALES"')

    since = (datetime.now(UTC) + timedelta(seconds=1)).replace(microsecond=0)
    until("the replay's start", lambda: datetime.now(UTC) > since)
    site.write(3)
    receiver.start()
    site.await_offsets(8)
    receiver.stop()
    replay = f"brewctl inbox replay --since {since:%Y-%m-%dT%H:%M:%SZ} --why test {options}"
    site.shell.try_run(f"FAILPOINTS=replay-rewound=return {replay}")
    site.accept(site.follow("unfinished-change", "a replay has not finished"), "inbox replay")
    site.shell.run(f"brewctl inbox resume {options}")

    wait = f"brewctl outbox wait {site.shell.selection}"
    assert "has not finished reading" in site.shell.try_run(f"{wait} --timeout 1s").stderr
    site.sql("delete from ratings_seen where n > 5")
    receiver.start()
    site.shell.run(wait)
    assert len(site.applied()) == 8
    site.assert_repaired()


def test_records_expire_unread(site: Site, receiver: Process) -> None:
    site.await_offsets(5)
    receiver.stop()
    site.write(20)
    site.await_published()
    for partition in range(6):
        site.delete_records(partition)

    site.follow("not-consuming", "before the group read them")
    receiver.start()
    until("every gap", lambda: len(site.status()["gaps"]) == 6)

    site.accept(site.follow("consumer-gap", "deleted"), "accept-gap")
    site.assert_repaired(given_up=20)


def test_inbox_refuses_deletes(site: Site, handler: Handler) -> None:
    site.sql("""create function refuse() returns trigger language plpgsql as $$ begin raise 'keep them'; end $$;
                create trigger refuse before delete on processed_outbox_ids execute function refuse()""")
    site.start_publisher()
    site.start_receiver(inbox__prune_every_ms="200")
    site.write(5)

    site.follow("unpruned-inbox", "keep them")
    site.sql("drop function refuse cascade")
    site.assert_repaired()


def test_receiver_drops_a_topic(site: Site, handler: Handler) -> None:
    other = site.add_topic()
    site.start_publisher()
    old_release = site.start(f"{site.receiver()} --topic {other}")
    site.write(5, other)
    site.await_offsets(5)
    old_release.stop()
    site.start_receiver()
    until("the new release", lambda: site.assignments() == [6])
    site.write(5, other)

    output = site.follow("unread-topic", f"No member of the group reads {other}", seconds=120)
    site.accept(output, "inbox retire")
    site.assert_repaired(given_up=5)


def test_group_drops_a_topic(site: Site) -> None:
    other = site.add_topic()
    site.start_publisher()
    old_release = Member(site, site.name, other)
    site.write(5)
    site.write(5, other)
    site.await_applied(10)
    old_release.stop()
    Member(site)
    until("the new release", lambda: site.assignments() == [6])
    site.write(5, other)
    console = site.start_console()
    wait = f"brewctl outbox wait {site.shell.selection}"

    output = site.follow("unread-topic", f"No member of the group reads {other}", seconds=120)
    await_gauge(console, "unchecked", site.name, 1)
    await_gauge(console, "stopped", site.name, 0)
    obstacle = site.shell.try_run(f"{wait} --timeout 2s").stderr
    assert "no member of its group reads that topic" in obstacle
    assert f"No member of the group reads {other}" in site.accept(obstacle, "inbox status")

    assert f"give up the unread records of {other}" in output
    site.accept(output, "inbox watch", "--delay 1s")
    site.assert_repaired(given_up=5)
    site.shell.run(wait)


def test_slow_consumer(site: Site) -> None:
    site.start_publisher()
    watch(site)
    site.start_console()
    events = [f"a{number}" for number in range(12_000)]
    site.send(*events)
    site.database.execute("select inbox_accept_batch(%s, %s)", (site.name, events))
    is_faster = Event()
    site.callback(is_faster.set)

    def crawl() -> None:
        offset = 1
        while not is_faster.wait(0.2):
            site.commit_offset(offset := offset + 1)
        site.commit_offset(len(events))

    Thread(target=crawl, daemon=True).start()
    until("its first commit", lambda: site.committed_offsets() > 0)
    site.follow("consumer-behind", "lag          11")
    is_faster.set()
    site.assert_repaired()


def test_open_transaction_hides_the_records(site: Site, receiver: Process) -> None:
    settings: Any = {"transactional.id": site.name, "transaction.timeout.ms": 600_000}
    producer = Producer({"bootstrap.servers": site.environment["KAFKA_BROKERS"]} | settings)
    producer.init_transactions()
    producer.begin_transaction()
    for partition in range(6):
        producer.produce(site.name, b"", b"a", partition)
    producer.flush()
    site.write(5)

    site.follow("lag-unknown", "An open transaction", seconds=120)
    producer.abort_transaction()
    site.assert_repaired()


def test_first_event_becomes_a_dead_letter(site: Site) -> None:
    site.start_publisher()
    headers: Any = {
        "event-id": "a1",
        "dead-letter-consumer": site.name,
        "dead-letter-origin": f"{site.name}/0/0",
        "dead-letter-reason": "unreadable",
        "dead-letter-at": "2026-01-01T00:00:00Z",
    }
    site.producer.produce(f"{site.name}.{site.name}.dlq", b'{"id": "a1"}', b"a", headers=headers)
    site.producer.flush()
    site.written += 1

    site.accept(site.follow("new-dead-letters", "unreadable"), "dlq redrive")
    site.serve(site.apply)
    site.start_receiver()
    site.assert_repaired()


def test_watch_goes_to_the_consumers_database(site: Site) -> None:
    site.shell.variables["DATABASE_URL"] = site.outbox.url
    site.shell.selection = '--inbox-url "$SALES"'
    site.start_publisher()
    Member(site)
    site.write(8)
    site.await_applied(8)
    site.shell.run('brewctl outbox wait --inbox-url "$SALES"')

    output = site.follow("not-watched", "check for skipped events")
    assert "--new-inbox" in site.shell.try_run(f"brewctl inbox watch --of {site.name} --topic {site.name}").stderr
    site.accept(output, "inbox watch", "--delay 1s")

    site.follow("unchecked-consumer", "Only a running `brewctl console`")
    site.start_console()
    site.assert_repaired()
    assert site.outbox.sql("select count(*) from inbox_watches") == 0


def test_group_of_nestjs_is_suggested(site: Site) -> None:
    site.start_publisher()
    Member(site, group=f"{site.name}-server")
    site.write(8)
    site.await_applied(8)
    until("the suggestion", lambda: f"--group {site.name}-server" in site.run("brewctl inbox status"))

    site.accept(site.follow("unchecked-consumer", "which has no offsets"), "inbox watch", "--delay 1s")
    site.start_console()
    site.assert_repaired()


def test_topic_without_ids_is_ignored(site: Site) -> None:
    other = site.add_topic()
    site.start_publisher()
    watch(site)
    Member(site, site.name, other)
    site.producer.produce(other, b"click", b"a")
    site.producer.flush()
    site.write(5)
    console = site.start_console()
    until("the check", lambda: site.sql("select problem from inbox_watches"))

    site.accept(site.follow("unchecked-consumer", f"also reads {other}"), "--ignore-topic")
    site.assert_repaired()
    await_gauge(console, "unchecked", site.name, 0)
    site.run(f"brewctl inbox verify --of {site.name}")


def test_kafkajs_starts_at_the_end(site: Site) -> None:
    site.start_publisher(BREW__KAFKA__CLIENT__COMPRESSION_TYPE="gzip")
    site.write(30)
    site.await_published()
    site.start_kafkajs()
    site.write(1)
    site.await_applied(1)
    console = site.start_console()

    # It has started at the end, and has an offset in only one partition.
    output = site.follow("lag-unknown", "check for skipped events")
    assert not {"not-consuming", "missing-events"} & set(site.shell.findings())
    site.accept(output, "inbox watch", "--delay 1s")
    until("the check", lambda: site.sql("select problem from inbox_watches"))
    site.accept(site.follow("unchecked-consumer", "has no offset in"), "accept-gap")
    site.assert_repaired(given_up=30)
    site.write(30)
    site.assert_repaired(given_up=30)
    await_gauge(console, "stopped", site.name, 0)

    site.sql(f"insert into refused values ({site.written + 1})")
    site.write(1)
    await_gauge(console, "missing_events", site.name, 1)


def test_kafkajs_survives_a_redrive_and_a_discard(site: Site) -> None:
    site.start_publisher(BREW__KAFKA__CLIENT__COMPRESSION_TYPE="gzip")
    watch(site)
    consumer = site.start_kafkajs()
    site.start_console()
    site.write(30)
    site.await_applied(30)

    def skip_one() -> None:
        site.sql(f"insert into refused values ({site.written + 1})")
        site.write(1)
        until("the dead letter", site.dead_letters)
        site.sql("delete from refused")

    skip_one()
    site.accept(site.follow("missing-events", "the inbox lacks its id"), "dlq redrive")
    site.assert_repaired()

    skip_one()
    site.accept(site.follow("dead-letters", "the inbox lacks its id"), "dlq discard")
    site.write(10)
    site.assert_repaired(given_up=1)
    assert consumer.child.poll() is None


@pytest.mark.parametrize("letters", ["kept", "redriven"])
def test_events_of_an_ignored_type_are_given_up(site: Site, letters: str) -> None:
    site.start_publisher()
    watch(site)
    site.start_console()
    site.send("a1", "b1", "c1")
    site.commit_offset(3)
    until("the dead letters", lambda: len(site.dead_letters()) == 3)
    watch(site, "--ignore-type unknown")

    if letters == "kept":
        site.run("brewctl inbox discard --all --why obsolete")
    else:
        site.run("brewctl dlq redrive --all")
        site.commit_offset(6)
        site.accept(site.follow("missing-events", "key b, at"), "inbox discard")
    site.assert_repaired()
    assert site.dead_letters() == []
