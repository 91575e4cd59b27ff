"""Replays and renames beside a running writer, with the documented roles and ACLs. KAFKA_JARS names Kafka's jars."""

import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from production import Deployment, Right
from ratings import (
    KEYS,
    Consumer,
    OwnClient,
    Ratings,
    Receiver,
    RustConsumer,
    await_unready,
    on_topic,
)
from test_procedures import hosted_site

from harness.credentials import Credentials
from harness.installation import empty_folder, until
from harness.kafka_cluster import KafkaCluster
from harness.processes import Supervisor

# The fail points at which a change is unfinished.
REPLAY_STEPS = ["replay-started", "replay-selected", "replay-rewound", "replay-deleted"]
RENAME_STEPS = ["rename-started", "rename-copied", "rename-moved"]

# What each command needs for a watched consumer. `--operator-role` grants more, which the test revokes.
REPLAY_GRANTS = {
    "dead_letter_decisions": "select insert",
    "dead_letter_waits": "select",
    "inbox_consumers": "select",
    "inbox_cursors": "select update",
    "inbox_decisions": "select insert",
    "inbox_missing": "select delete",
    "inbox_offsets": "select update",
    "inbox_renames": "select",
    "inbox_replayed": "select insert",
    "inbox_replays": "select insert update delete",
    "inbox_waiting": "select",
    "inbox_watches": "select update",
    "processed_outbox_ids": "select insert delete",
}
RENAME_GRANTS = {
    "dead_letter_decisions": "select insert",
    "dead_letter_waits": "select update",
    "inbox_consumers": "select update",
    "inbox_cursors": "select update delete",
    "inbox_decisions": "select insert",
    "inbox_missing": "select update delete",
    "inbox_offsets": "select update",
    "inbox_renames": "select insert update delete",
    "inbox_replayed": "select",
    "inbox_replays": "select update",
    "inbox_waiting": "select update",
    "inbox_watches": "select update",
    "processed_outbox_ids": "select update",
}


@pytest.fixture(scope="module")
def kafka(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KafkaCluster]:
    folder = tmp_path_factory.mktemp("kafka")
    with closing(Supervisor(empty_folder(Path(pytestconfig.option.logs, "broker")))) as supervisor:
        cluster = KafkaCluster(supervisor, Credentials(folder / "credentials"), size=1)
        cluster.start(Path(os.environ["KAFKA_JARS"]).resolve(), folder, "group.initial.rebalance.delay.ms=0")
        yield cluster


@pytest.fixture
def ratings(kafka: KafkaCluster, logs: Path) -> Iterator[Ratings]:
    with hosted_site(logs) as site, Deployment(site, kafka) as deployment:
        yield Ratings(deployment)
        deployment.supervisor.restart_exited()
        assert deployment.supervisor.problems == []


def at_once(*stories: Callable[[], None]) -> None:
    """The consumers mostly wait for their groups, so each has its own thread."""
    with ThreadPoolExecutor(len(stories)) as pool:
        for story in [pool.submit(story) for story in stories]:
            story.result()


def kill_at(point: str, consumer: Consumer, line: str) -> None:
    consumer.brewctl(line, -signal.SIGABRT, FAILPOINTS=f"{point}=return")


def run_for_a_while(consumer: Consumer) -> None:
    consumer.start()
    consumer.assert_flows()
    consumer.stop()


def new_name_of(consumer: Consumer) -> str:
    return f"new-{consumer.name}"


def decisions(consumer: Consumer, action: str) -> int:
    return int(consumer.sql(f"select count(*) from brew.inbox_decisions where action = '{action}'")[0])


def test_killed_replay_is_finished_by_the_same_command(ratings: Ratings) -> None:
    receiver = Receiver(ratings, "loyalty", announces=True)
    rust = RustConsumer(ratings)
    own_client = OwnClient(ratings)
    since, first = ratings.mark()
    replay = f"inbox replay --since {since} --why test"

    def kill_beside_a_waiting_consumer(consumer: Consumer, line: str) -> None:
        consumer.expect_replay(first)
        process = consumer.start()
        if consumer is receiver:
            await_unready(process, "inbox replay")
        for point in REPLAY_STEPS[1:]:
            kill_at(point, consumer, line)
            assert (consumer.members(), consumer.history()) == (0, consumer.earlier), point

        # Once the consumer runs, the repeated command must not replay its events again.
        kill_at("replay-finished", consumer, line)
        if consumer is receiver:
            receiver.brewctl("inbox resume")
        consumer.assert_flows()
        consumer.brewctl(line)
        consumer.assert_flows()

    def with_receiver() -> None:
        line = f"{replay} --follow-ups new"
        running = receiver.start()
        receiver.assert_flows()
        receiver.brewctl("inbox pause")
        kill_at("replay-checked", receiver, line)
        kill_at("replay-started", receiver, line)

        # A replica that is resumed too early waits, like one that starts.
        receiver.await_empty_group()
        receiver.brewctl("inbox resume")
        await_unready(running, "inbox replay")
        receiver.next.await_rounds(first + 1)
        until("the follow-ups", lambda: receiver.next.history() == receiver.history())
        receiver.next.expect_replay(first)
        kill_beside_a_waiting_consumer(receiver, line)
        receiver.next.assert_flows()

    def with_rust() -> None:
        run_for_a_while(rust)
        kill_at("replay-checked", rust, replay)
        kill_at("replay-started", rust, replay)
        kill_beside_a_waiting_consumer(rust, replay)

    def with_own_client() -> None:
        run_for_a_while(own_client)
        for point in ["replay-checked", *REPLAY_STEPS]:
            kill_at(point, own_client, replay)
        # Its offsets have moved back, and its ids are still there. It passes the whole range again.
        run_for_a_while(own_client)

        own_client.brewctl(replay)
        own_client.expect_replay(first)
        own_client.start()
        own_client.assert_flows()
        own_client.assert_nothing_looks_skipped()

    at_once(with_receiver, with_rust, with_own_client)
    assert [decisions(consumer, "replay") for consumer in (receiver, rust, own_client)] == [1, 1, 1]


def test_killed_rename_is_finished_and_survives_a_restore(ratings: Ratings) -> None:
    receiver = Receiver(ratings, "loyalty", announces=True)
    rust = RustConsumer(ratings)
    own_client = OwnClient(ratings)

    def rename(consumer: Consumer) -> None:
        new_name = new_name_of(consumer)
        line = f"inbox rename {new_name}"
        consumer.register(new_name)
        run_for_a_while(consumer)
        before = consumer.history()

        kill_at(RENAME_STEPS[0], consumer, line)
        waiting = [] if consumer is own_client else [consumer.start(), consumer.start(new_name)]
        for process in waiting if consumer is receiver else []:
            await_unready(process, "inbox rename")
        for point in RENAME_STEPS[1:]:
            kill_at(point, consumer, line)
            assert (consumer.members(), consumer.members(new_name), consumer.history()) == (0, 0, before), point
        consumer.stop()
        if consumer is own_client:
            # This makes the copied offsets stale.
            run_for_a_while(consumer)

        kill_at("rename-finished", consumer, line)
        assert "already renamed" in consumer.brewctl(line)
        assert consumer.offsets(new_name) == consumer.offsets()
        assert decisions(consumer, "rename") == 1
        ratings.deployment.back_up(consumer.database, "renamed")

        # A forgotten replica with the old name must apply nothing.
        if consumer is not own_client:
            consumer.start()
        consumer.name = new_name
        consumer.start()
        consumer.assert_flows()

        if consumer is receiver:
            receiver.next.assert_flows()
        consumer.restore("renamed")
        consumer.assert_flows()

    at_once(lambda: rename(receiver), lambda: rename(rust), lambda: rename(own_client))
    receiver.next.assert_flows()
    own_client.assert_nothing_looks_skipped()


def test_restore_from_after_a_replay_gives_the_same_totals(ratings: Ratings) -> None:
    correcting = Receiver(ratings, "correcting", announces=True)
    skipping = Receiver(ratings, "skipping", announces=True)
    rust = RustConsumer(ratings)
    own_client = OwnClient(ratings)
    since, first = ratings.mark()

    def replay_and_restore(consumer: Consumer, options: str = "") -> None:
        readers = [consumer, consumer.next] if isinstance(consumer, Receiver) else [consumer]
        run_for_a_while(consumer)
        if consumer is correcting:
            until("the follow-ups", lambda: correcting.next.history() == correcting.history())
            correcting.next.expect_replay(first)

        consumer.brewctl(f"inbox replay --since {since} --why test {options}")
        consumer.expect_replay(first)
        if isinstance(consumer, Receiver):
            consumer.brewctl("inbox resume")
        ratings.deployment.back_up(consumer.database, "undelivered")

        key = KEYS[0]
        with consumer.holding_back(f"{key}:{first + 1}"):
            consumer.start()
            until("the first replayed event", lambda: consumer.history()[key] == [*consumer.earlier[key], first])
            ratings.deployment.back_up(consumer.database, "half_delivered")
        for reader in readers:
            reader.assert_flows()

        for backup in ("half_delivered", "undelivered"):
            consumer.restore(backup)
            for reader in readers:
                reader.assert_flows()

    at_once(
        lambda: replay_and_restore(correcting, "--follow-ups new"),
        lambda: replay_and_restore(skipping, "--follow-ups skip"),
        lambda: replay_and_restore(rust),
        lambda: replay_and_restore(own_client),
    )
    own_client.assert_nothing_looks_skipped()


def test_replay_across_two_cuts_keeps_each_keys_order(ratings: Ratings) -> None:
    receiver = Receiver(ratings, "loyalty")
    rust = RustConsumer(ratings)
    repartitioning = [Right("Describe", "cluster"), Right("Describe", "group", "*")]
    ratings.deployment.allow(ratings.operator, *repartitioning, Right("Alter", "topic", ratings.topic))
    since, first = ratings.mark()
    for consumer in (receiver, rust, receiver):
        consumer.start()

    for count in (9, 12):
        at_once(receiver.assert_flows, rust.assert_flows)
        result = ratings.try_brewctl(f"outbox repartition --topic {ratings.topic} --partitions {count} --timeout 1m")
        assert result.returncode == 0, result.stdout
    at_once(receiver.assert_flows, rust.assert_flows)

    # The receivers keep running, so they must forget that they have passed both cuts.
    receiver.brewctl("inbox pause")
    rust.stop()
    replay = f"inbox replay --since {since} --why test"

    # Kafka accepts no commit while the group has members, so this refusal comes after they have left.
    reading = Right("Read", "group", receiver.name)
    ratings.deployment.revoke(ratings.operator, reading)
    assert "Read on the group" in receiver.brewctl(replay, status=1)
    assert receiver.sql("select count(*) from brew.inbox_replays") == [0]
    ratings.deployment.allow(ratings.operator, reading)
    until("the receivers to rejoin", lambda: receiver.members() == 2)

    for consumer in (receiver, rust):
        consumer.brewctl(replay)
        consumer.expect_replay(first)
    receiver.brewctl("inbox resume")
    rust.start()
    at_once(receiver.assert_flows, rust.assert_flows)


def stored_state(consumer: Consumer) -> dict[str, Any]:
    """Every row of the inbox, and the offsets of both names."""
    tables = consumer.sql("select tablename from pg_tables where schemaname = 'brew'")
    rows = [f"select '{table}' || t::text from brew.{table} t" for table in tables]
    offsets = {group: consumer.offsets(group) for group in (consumer.name, new_name_of(consumer))}
    return offsets | {"rows": sorted(consumer.sql(" union all ".join(rows)))}


def test_each_missing_right_is_named_before_any_change(ratings: Ratings, subtests: pytest.Subtests) -> None:
    consumer = OwnClient(ratings)
    # The console has the operator's logins too.
    consumer.console.stop()
    new_name = new_name_of(consumer)
    consumer.register(new_name)
    since, first = ratings.mark()
    run_for_a_while(consumer)

    # An empty topic is never read. `brewctl dlq` ignores this record, because it lacks the headers.
    dead_letters = f"{consumer.topic}.{consumer.name}.dlq"
    producer = Producer(ratings.deployment.kafka.brokers[0].superuser_config())
    producer.produce(dead_letters, b"a note")
    assert producer.flush(30) == 0

    def assert_refused(line: str, right: str, resource: str) -> None:
        before = stored_state(consumer)
        with subtests.test(command=line.split()[1], right=right, on=resource):
            # A replay that passes its checks aborts, so it cannot spoil the other cases.
            output = consumer.brewctl(line, status=1, FAILPOINTS="replay-checked=return")
            assert stored_state(consumer) == before
            assert right in output and resource in output, output

    def run_after_each_refusal(line: str, grants: dict[str, str], acls: list[tuple[str, list[Right]]]) -> None:
        consumer.sql("revoke all on all tables in schema brew from brew_operator")
        for table, privileges in grants.items():
            consumer.sql(f"grant {privileges.replace(' ', ', ')} on brew.{table} to brew_operator")

        for table, privileges in grants.items():
            for privilege in privileges.upper().split():
                consumer.sql(f"revoke {privilege} on brew.{table} from brew_operator")
                assert_refused(line, privilege, table)
                consumer.sql(f"grant {privilege} on brew.{table} to brew_operator")
        for resource, rights in acls:
            ratings.deployment.revoke(ratings.operator, *rights)
            assert_refused(line, rights[0].operation, resource)
            ratings.deployment.allow(ratings.operator, *rights)
        consumer.brewctl(line)

    # Each case has what the refusal must name, and the missing ACLs. Kafka hides a topic or group that has none.
    reading = Right("Read", "group", consumer.name)
    shared_cases = [
        (consumer.topic, on_topic(consumer.topic, "Read")),
        (consumer.name, [Right("Describe", "group", consumer.name), reading]),
        (dead_letters, on_topic(dead_letters, "Read")),
        (dead_letters, on_topic(dead_letters, "Read", "Write", "DescribeConfigs")),
    ]

    cases = [(consumer.name, [reading]), *shared_cases]
    run_after_each_refusal(f"inbox replay --since {since} --why test", REPLAY_GRANTS, cases)
    consumer.expect_replay(first)
    run_for_a_while(consumer)

    cases = [(new_name, [Right("Read", "group", new_name)]), *shared_cases]
    run_after_each_refusal(f"inbox rename {new_name}", RENAME_GRANTS, cases)
    consumer.name = new_name
    consumer.start()
    consumer.assert_flows()
