"""The findings about an outbox's stored cluster and layouts."""

from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewPartitions  # type: ignore[attr-defined]  # The package lacks __all__.

from harness.installation import until
from harness.processes import Process

from .clusters import cluster, login_variables
from .shell import Shell
from .site import Site


@pytest.fixture
def publisher(site: Site) -> Process:
    """Starts a healthy pipeline, whose outbox has stored the topic."""
    site.serve(site.apply)
    site.start_receiver()
    process = site.start_publisher()
    site.write(5)
    site.await_applied(5)
    return process


def repartition(site: Site) -> str:
    return f'brewctl outbox repartition --url "$APP" --topic {site.name} --partitions 9'


def add_partitions(site: Site) -> None:
    site.admin.create_partitions([NewPartitions(site.name, 9)])[site.name].result()


def test_unused_partitions_do_not_fail(site: Site, publisher: Process) -> None:
    add_partitions(site)

    offer = site.follow("unused-partitions", site.name)
    assert "notice" in site.shell.run(f"brewctl status {site.shell.selection}")
    assert "stay unused" in site.shell.run('brewctl doctor --url "$APP"')
    site.accept(offer, "outbox repartition")
    site.write(30)
    site.assert_repaired()
    assert "6, then 9" in site.shell.run('brewctl outbox status --url "$APP"')


def test_restore_is_found_before_a_publisher_runs(site: Site, publisher: Process) -> None:
    site.shell.run(repartition(site))
    site.write(30)
    site.await_applied(site.written)
    publisher.stop()
    site.outbox.sql("update outbox_topics set partitions = 6, cuts = '[]'")

    site.accept(site.follow("stopped-topic", site.name), "outbox repartition")
    publisher.start()
    site.write(30)
    site.assert_repaired()


def test_unchecked_topic(logs: Path) -> None:
    topic = "brew.ratings"
    with cluster(logs, 1) as (kafka, app):
        app.run(f"brewctl migrate --name {app.name}")
        app.run(f"brewctl topics --topic {topic}")
        app.sql(f"select outbox_append('a', '{topic}', '1')")
        app.start("outbox-publisher")
        until("the publisher", lambda: app.sql("select count(published_at) from outbox"))

        admin = kafka.brokers[0].admin()
        admin.create_partitions([NewPartitions(topic, 9)])[topic].result()
        until("the partitions", lambda: len(admin.list_topics(topic).topics[topic].partitions) == 9)
        producer = Producer(kafka.brokers[0].superuser_config())
        producer.produce(topic, "from another producer", partition=8)
        assert producer.flush(30) == 0
        app.sql("update outbox_topics set problem = 'unchecked'")
        assert "Read on the topic" in app.run("brewctl doctor", status=1)
        assert "unused partitions" in app.run("brewctl status"), "an operator's login can do the check"

        # This login has Describe on the topic, but not Read.
        shell = Shell(logs, app.environment | login_variables(kafka, "brew-topics"), "", lambda: None)
        shell.follow("unchecked-topic", "Read")
        shell.variables = app.environment | {"PATH": shell.variables["PATH"]}
        shell.accept(shell.follow("unused-partitions", topic), "outbox repartition")
        shell.await_clean()


def test_killed_repartition(site: Site, publisher: Process) -> None:
    assert site.shell.try_run(f"FAILPOINTS=repartition-paused=return {repartition(site)}").returncode != 0
    site.write(30)

    assert "outbox resume" not in site.outbox.run("brewctl doctor", status=1)
    site.accept(site.follow("unfinished-repartition", "has not finished"), "outbox repartition")
    site.assert_repaired()


def test_another_cluster(site: Site, publisher: Process) -> None:
    publisher.stop()
    present = site.outbox.sql("select kafka_cluster from outbox_control")
    site.outbox.sql("update outbox_control set kafka_cluster = 'production'")

    report = site.follow("foreign-cluster", "cluster production")
    assert present in report and present in site.accept(report, "outbox move")

    publisher.start()
    site.write(5)
    status = f"brewctl status {site.shell.selection}"
    until("the publisher's report", lambda: "a publisher reports" in site.shell.try_run(status).stdout)
    site.shell.run('brewctl outbox move --url "$APP" --why "a staging copy"')
    site.assert_repaired()


def test_conflicting_partitioner(site: Site, publisher: Process) -> None:
    site.outbox.environment["BREW__KAFKA__CLIENT__PARTITIONER"] = "consistent_random"

    assert "remove `kafka.client.partitioner`" in site.outbox.run("brewctl doctor", status=1)
