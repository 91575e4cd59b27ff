"""Follows docs/operations/move-kafka.md with the production page's roles. KAFKA_JARS names Kafka's jars."""

import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import dedent

import pytest
from confluent_kafka import Producer
from test_procedures import INSTALL, ROLES, START, Site, hosted_site

from harness.credentials import Credentials
from harness.installation import until
from harness.kafka_cluster import KafkaCluster
from harness.markdown import ROOT, steps
from harness.network import HOST, free_port
from harness.processes import Supervisor

PAGE = "docs/operations/move-kafka.md"
LIST_ITEMS = re.findall(r"^ +```sh\n(.*?)^ +```", (ROOT / PAGE).read_text(), re.MULTILINE | re.DOTALL)
CREATE_TOPICS, MOVE, DRAIN, SWITCH, RESUME, CHECK = map(dedent, LIST_ITEMS)
[REPUBLISH] = steps(PAGE, "If the old cluster is lost")
[CREATE_PROGRESS_TOPIC] = steps(PAGE, "Exactly-once delivery")
PREVIEW_COPY, MOVE_COPY = steps(PAGE, "A staging copy")
PUBLISHER, RECEIVER = START.splitlines()
PARTITIONS = 6
EXACTLY_ONCE_PUBLISHER = f"BREW__SOURCES__DEFAULT__DELIVERY=exactly-once {PUBLISHER}"


class Cluster:
    def __init__(self, supervisor: Supervisor, folder: Path) -> None:
        kafka = KafkaCluster(supervisor, Credentials(folder / "credentials"), size=1)
        kafka.start(Path(os.environ["KAFKA_JARS"]).resolve(), folder)
        [self.broker] = kafka.brokers
        self.brokers = f"{HOST}:{self.broker.internal_port}"
        self.id = str(self.broker.admin().list_topics(timeout=30).cluster_id)

    def send_unreadable_record(self) -> None:
        """The record has no event id. It is the first of its partition, so its dead letter is too."""
        producer = Producer(self.broker.superuser_config() | {"enable.idempotence": True})
        producer.produce("ratings", b"{}", b"unreadable", 0)
        assert producer.flush(30) == 0


def start_cluster(logs: Path) -> Iterator[Cluster]:
    logs.mkdir()
    with TemporaryDirectory(prefix="brew-move-") as folder, closing(Supervisor(logs)) as supervisor:
        yield Cluster(supervisor, Path(folder))


@pytest.fixture
def old(logs: Path) -> Iterator[Cluster]:
    yield from start_cluster(logs / "old")


@pytest.fixture
def new(logs: Path) -> Iterator[Cluster]:
    yield from start_cluster(logs / "new")


@pytest.fixture
def site(old: Cluster, new: Cluster, logs: Path) -> Iterator[Site]:
    with hosted_site(logs) as hosted:
        hosted.terminal.environment |= {"KAFKA_BROKERS": old.brokers, "NEW_BROKERS": new.brokers}
        hosted.create_roles(ROLES)
        hosted.run(f'{INSTALL}export DATABASE_URL="$OPERATOR_URL"')
        yield hosted


def discard_the_dead_letter(site: Site) -> tuple[str, str]:
    """Returns its position and its origin."""
    until("the dead letter", lambda: json.loads(site.run("brewctl dlq list --of app --json 2>/dev/null")))
    site.run("brewctl dlq discard --of app --key unreadable --why unreadable")

    decisions = "select array[concat(partition, ':', record_offset), origin] from brew.dead_letter_decisions"
    position, origin = site.as_provider(f"{decisions} where action = 'discard' order by id")[-1]
    return position, origin


def count_pending(site: Site, database: str = "app") -> int:
    return int(site.as_provider("select count(*) from brew.outbox where published_at is null", database)[0])


def switch_programs(site: Site, publisher: str) -> None:
    """Follows steps 4 and 5. The application keeps running."""
    application, *others = site.programs
    for program in others:
        program.press_ctrl_c()

    site.run(SWITCH)
    site.programs = [application, *(site.terminal.start(f"env {line}") for line in [publisher, RECEIVER])]
    gaps = "select partition from brew.inbox_offsets where gap is not null"
    until("the gap", lambda: len(site.as_provider(gaps)) == PARTITIONS)


def test_planned_move_with_exactly_once_delivery(site: Site, old: Cluster, new: Cluster) -> None:
    site.run("brewctl topics --outbox app")
    old.send_unreadable_record()
    site.start()
    site.programs[1].press_ctrl_c()
    site.programs[1] = site.terminal.start(f"env {EXACTLY_ONCE_PUBLISHER}")
    old_letter = discard_the_dead_letter(site)
    assert "kept the decisions" in site.run("brewctl dlq forget --of app --why early", status=1)

    with site.beside_a_writer():
        site.follow_one_event()
        site.run(CREATE_TOPICS + CREATE_PROGRESS_TOPIC.script)
        assert f"app: moved from cluster {old.id} to cluster {new.id}" in site.run(MOVE)
        assert site.as_provider("select max(progress_offset) from brew.outbox_lane") == [0]

        until("no lag", lambda: re.search(r"lag +0 in ratings", site.run(DRAIN)))
        switch_programs(site, EXACTLY_ONCE_PUBLISHER)
        new.send_unreadable_record()
        assert discard_the_dead_letter(site) == old_letter

        site.run(RESUME)
        site.follow_one_event()

    site.assert_each_rating_was_applied_once()
    assert "nothing needs attention" in site.run(CHECK)
    assert f"{old.id} to {new.id}" in site.run("brewctl audit")


def test_lost_cluster(site: Site, old: Cluster) -> None:
    site.start()
    with site.beside_a_writer():
        site.follow_one_event()
        site.programs[-1].press_ctrl_c()
        unread = f"select 1 from brew.outbox where aggregate_id = '{site.rate()}' and published_at is not null"
        until("an event that only the old cluster has", lambda: site.as_provider(unread))
        old.broker.process.stop(signal.SIGKILL)

        site.run(CREATE_TOPICS + MOVE.replace("brewctl outbox verify\n", ""))
        switch_programs(site, PUBLISHER)
        site.run(REPUBLISH.script + RESUME)
        site.follow_one_event()

    site.assert_each_rating_was_applied_once()
    assert "nothing needs attention" in site.run(CHECK)


def test_staging_copy_publishes_nothing_until_it_is_moved(site: Site, old: Cluster, new: Cluster) -> None:
    site.start()
    site.follow_one_event()
    site.stop()
    site.as_provider("select brew.outbox_append('ann', 'ratings', '1')")
    site.as_provider("create database staging template app", "postgres")
    site.run(CREATE_TOPICS + 'export KAFKA_BROKERS="$NEW_BROKERS"')
    site.run(r"for url in DATABASE_URL PUBLISHER_URL; do export $url=${!url/\/app\?//staging?}; done")

    publisher = site.terminal.start(f"env {PUBLISHER}")
    publisher.await_output(old.id)
    assert new.id in publisher.output()
    assert f"staging: would move from cluster {old.id} to cluster {new.id}" in site.run(PREVIEW_COPY.script)
    unreachable = f"KAFKA_BROKERS={HOST}:{free_port()} brewctl outbox move --why typo"
    assert "nothing was changed" in site.run(unreachable, status=1)
    assert count_pending(site, "staging") == 1

    site.run(MOVE_COPY.script)

    until("the copy's event", lambda: count_pending(site, "staging") == 0)
    assert "(unchanged)" in site.run(MOVE_COPY.script)
    assert site.as_provider("select kafka_cluster from brew.outbox_control") == [old.id]
    assert count_pending(site) == 1
