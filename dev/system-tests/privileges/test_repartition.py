"""Runs `brewctl outbox repartition` with the operator's ACLs from users.yaml. KAFKA_JARS names Kafka's jars."""

import os
from contextlib import closing
from pathlib import Path

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    NewPartitions,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)

from harness.credentials import Credentials
from harness.installation import Installation, until
from harness.kafka_cluster import KafkaCluster
from harness.processes import Supervisor

TOPIC = "brew.orders.v1"
COMMAND = f"brewctl outbox repartition --topic {TOPIC} --partitions"
RIGHTS = {
    f"Read on the topic {TOPIC}": (ResourceType.TOPIC, TOPIC, AclOperation.READ),
    f"DescribeConfigs on the topic {TOPIC}": (ResourceType.TOPIC, TOPIC, AclOperation.DESCRIBE_CONFIGS),
    "Describe on the cluster": (ResourceType.BROKER, "kafka-cluster", AclOperation.DESCRIBE),
    "Describe on the group billing": (ResourceType.GROUP, "billing", AclOperation.DESCRIBE),
}


def test_each_missing_right_is_named_before_any_change(logs: Path, tmp_path: Path) -> None:
    with closing(Supervisor(logs)) as supervisor:
        kafka = KafkaCluster(supervisor, Credentials(tmp_path / "credentials"), size=1)
        kafka.start(Path(os.environ["KAFKA_JARS"]).resolve(), tmp_path)
        [broker] = kafka.brokers
        admin = broker.admin()
        admin.create_topics([NewTopic(TOPIC, 6)])[TOPIC].result()
        with closing(Consumer(broker.superuser_config() | {"group.id": "billing"})) as consumer:
            consumer.committed([TopicPartition(TOPIC, 0)], 30)
            consumer.commit(offsets=[TopicPartition(TOPIC, 0, 0)], asynchronous=False)

        with Installation(logs, kafka.bootstrap) as site:
            site.run("brewctl migrate")
            site.sql(f"select outbox_append('order-1', '{TOPIC}', '1')")
            for name, value in kafka.login("brew-operator").items():
                site.environment[f"BREW__KAFKA__CLIENT__{name.upper().replace('.', '_')}"] = value

            # Strimzi adds the shop's partitions, so its operator has no Alter.
            assert "needs Alter on the topic" in site.run(f"{COMMAND} 9", status=1)
            check = f"{COMMAND} 6 --dry-run"
            for right, (kind, name, operation) in RIGHTS.items():
                rule = (kind, name, ResourcePatternType.LITERAL, "User:brew-operator", "*", operation)
                denial = AclBinding(*rule, AclPermissionType.DENY)
                selection = AclBindingFilter(*rule, AclPermissionType.DENY)
                admin.create_acls([denial])[denial].result()
                until("the denial", lambda: site.try_run(check).returncode)
                assert f"needs {right}" in site.run(f"{COMMAND} 6", status=1)
                admin.delete_acls([selection])[selection].result()
                until("the end of the denial", lambda: not site.try_run(check).returncode)
            assert site.sql("select count(*) from outbox_topics") == 0

            site.run(f"{COMMAND} 6")
            admin.create_partitions([NewPartitions(TOPIC, 9)])[TOPIC].result()
            until("the partitions", lambda: len(admin.list_topics(TOPIC, 30).topics[TOPIC].partitions) == 9)
            assert "group billing: stopped" in site.run(f"{COMMAND} 9")
            assert site.sql("select partitions from outbox_topics") == 9
