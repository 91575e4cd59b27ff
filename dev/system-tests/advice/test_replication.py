"""A new topic is never replicated less than the cluster's defaults, and `doctor` repairs an old one."""

import re
from pathlib import Path

from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AclBinding,
    AclOperation,
    AclPermissionType,
    ConfigResource,
    ResourcePatternType,
    ResourceType,
)

from harness.installation import Installation, until
from harness.kafka_cluster import KafkaCluster

from .clusters import JARS, cluster, login_variables
from .shell import Shell

TOOLS = {
    "kafka-configs.sh": "kafka.admin.ConfigCommand",
    "kafka-reassign-partitions.sh": Path(__file__).resolve().with_name("Reassign.java"),
}


def create_without_broker_configs(kafka: KafkaCluster, app: Installation, topic: str) -> None:
    """Uses a service's login, which gets only the right to create `topic`."""
    user = "order-service"
    acl = AclBinding(
        ResourceType.TOPIC,
        topic,
        ResourcePatternType.LITERAL,
        f"User:{user}",
        "*",
        AclOperation.ALL,
        AclPermissionType.ALLOW,
    )
    admin = kafka.brokers[0].admin()
    admin.create_acls([acl])[acl].result()

    administrator = app.environment
    app.environment = administrator | login_variables(kafka, user)
    until("the ACL", lambda: app.try_run(f"brewctl topics --topic {topic}").returncode == 0)
    app.environment = administrator


def replication(kafka: KafkaCluster, topic: str) -> tuple[int, int]:
    """Returns the replication factor and min.insync.replicas."""
    admin = kafka.brokers[0].admin()
    partitions = admin.list_topics(timeout=30).topics[topic].partitions.values()
    resource = ConfigResource("topic", topic)
    settings = admin.describe_configs([resource])[resource].result()
    return min(len(one.replicas) for one in partitions), int(settings["min.insync.replicas"].value)


def test_topic_is_not_created_below_the_default(logs: Path) -> None:
    with cluster(logs, 1, "default.replication.factor=2") as (_, app):
        assert "default.replication.factor" in app.run("brewctl topics --topic ratings --wait 0s", status=1)
        assert "created with" in app.run("brewctl topics --topic ratings --replication 1")
        assert "already exists" in app.run("brewctl topics --topic ratings")


def test_two_brokers_keep_their_defaults(logs: Path) -> None:
    with cluster(logs, 2, "default.replication.factor=2", "min.insync.replicas=2") as (kafka, app):
        app.run("brewctl topics --topic read")
        create_without_broker_configs(kafka, app, "hidden")

        assert replication(kafka, "read") == replication(kafka, "hidden") == (2, 2)


def test_three_brokers_survive_the_loss_of_one(logs: Path) -> None:
    with cluster(logs, 3, "default.replication.factor=1", "min.insync.replicas=1") as (kafka, app):
        app.run(f"brewctl migrate --name {app.name}")
        app.run("brewctl topics --topic old --replication 1")
        report = app.run("brewctl doctor --topic old", status=1)
        assert "topic old has one replica" in report

        shell = Shell(logs, {}, "", lambda: None)
        for name, main in TOOLS.items():
            (logs / "bin" / name).write_text(f'#!/bin/sh\nexec java -cp "{JARS}/*" {main} "$@"')
            (logs / "bin" / name).chmod(0o755)
        for command in re.findall("`([^`]*--bootstrap-server[^`]*)`", report):
            shell.run(command)
        until("doctor to pass", lambda: app.try_run("brewctl doctor --topic old").returncode == 0)
        assert replication(kafka, "old") == (3, 2)

        kafka.brokers[2].process.stop()
        until("the broker to leave", lambda: kafka.has_dropped(kafka.brokers[2]))
        create_without_broker_configs(kafka, app, "new")
        assert replication(kafka, "new") == (3, 2)
