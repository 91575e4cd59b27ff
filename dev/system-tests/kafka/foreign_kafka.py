"""A Kafka cluster with ACLs and a stopped broker, and outboxes that publish to it under their own logins."""

import json
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from harness.credentials import Credentials
from harness.installation import Installation, until
from harness.kafka_cluster import POOL_DELAY_SECONDS, POOL_GREW, KafkaCluster
from harness.network import HOST
from harness.processes import Command, Process, Supervisor

MODES = ("polling", "cdc", "exactly-once", "connector")
PARTITIONS = 3
KEYS = 30
CONNECTOR = """
    plugin.name=pgoutput
    slot.name=NAME
    table.include.list=public.events
    key.converter=org.apache.kafka.connect.storage.StringConverter
    value.converter=org.apache.kafka.connect.storage.StringConverter
    transforms=outbox
    transforms.outbox.type=io.debezium.transforms.outbox.EventRouter
    transforms.outbox.route.topic.replacement=${routedByValue}
"""


def start_cluster(supervisor: Supervisor, jars: Path, folder: Path) -> dict[str, Any]:
    kafka = KafkaCluster(supervisor, Credentials(folder / "credentials"), size=3)
    kafka.start(jars, folder)
    superuser = kafka.brokers[0].superuser_config()

    # Kafka creates its internal topics at their first use, which needs all brokers.
    Producer(superuser | {"transactional.id": "first"}).init_transactions(60)
    with closing(Consumer(superuser | {"group.id": "first"})) as consumer, suppress(KafkaException):
        consumer.committed([TopicPartition("first", 0)], 60)
    kafka.brokers[2].process.stop()
    until("the broker to leave", lambda: kafka.has_dropped(kafka.brokers[2]))

    kafka.set_base_delay(POOL_DELAY_SECONDS)
    return describe_cluster(kafka, jars, folder)


def describe_cluster(kafka: KafkaCluster, jars: Path, folder: Path) -> dict[str, Any]:
    """Returns the arguments of `Cluster` as plain values, which pytest-xdist can send to its workers."""
    return {
        "jars": str(jars),
        "folder": str(folder),
        "bootstrap": f"{HOST}:{kafka.brokers[0].proxy.port}",
        "superuser": kafka.brokers[0].superuser_config(),
        "login": kafka.login("placeholder"),
    }


class Cluster:
    """One worker's connection to the shared cluster."""

    def __init__(
        self, jars: str, folder: str, bootstrap: str, superuser: dict[str, Any], login: dict[str, str]
    ) -> None:
        self.jars = Path(jars)
        self.folder = Path(folder)
        self.bootstrap = bootstrap
        self.superuser = superuser
        self.login = login
        self.admin = AdminClient(superuser)


class Outbox(Installation):
    """`topic` has one of its two replicas on the stopped broker. `healthy` keeps the default settings."""

    def __init__(
        self, cluster: Cluster, mode: str, logs: Path, partitions: int = PARTITIONS, keys: int = KEYS
    ) -> None:
        super().__init__(logs, cluster.bootstrap)
        self.cluster = cluster
        self.mode = mode
        self.partitions = partitions
        self.keys = keys
        self.topic = f"{self.name}.troubled"
        self.healthy = f"{self.name}.healthy"
        self.written = {self.topic: 0, self.healthy: 0}
        self._create_login()
        self.create_topic(self.healthy, partitions)
        self.create_topic(self.topic, partitions)
        self.publisher = "outbox-publisher"
        if mode == "connector":
            self._create_connector()
            return
        self.run(f"outbox-publisher migrate --inbox --name {self.name}")
        if mode == "cdc":
            self.run("outbox-publisher setup-cdc")
            self.run("brewctl outbox mode cdc")
        if mode == "exactly-once":
            self.create_topic(f"brew.progress.{self.name}", 4, cleanup_policy="compact")
            self.environment["BREW__SOURCES__DEFAULT__URL"] = self.url
            self.environment["BREW__KAFKA__BROKERS"] = self.environment["KAFKA_BROKERS"]
            self.environment["BREW__SOURCES__DEFAULT__DELIVERY"] = mode

    def _create_login(self) -> None:
        for resource in (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID):
            self._add_acl(resource, "*", AclOperation.ALL, AclPermissionType.ALLOW)
        scram = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096)
        login = UserScramCredentialUpsertion(self.name, scram, self.name.encode())
        self.cluster.admin.alter_user_scram_credentials([login])[self.name].result()
        settings = self.cluster.login | {"sasl.username": self.name, "sasl.password": self.name}
        for name, value in settings.items():
            self.environment[f"BREW__KAFKA__CLIENT__{name.replace('.', '_').upper()}"] = value

    def _create_connector(self) -> None:
        self.sql("""create table events (aggregateid text, aggregatetype text, payload jsonb,
                                         id uuid primary key default gen_random_uuid());
                    create publication dbz_publication for table events""")
        self.sql(f"select pg_create_logical_replication_slot('{self.name}', 'pgoutput')")
        file = self.supervisor.logs / "connector.properties"
        file.write_text(CONNECTOR.replace("NAME", self.name))
        self.publisher += f" --debezium {file}"
        self.environment["DATABASE_URL"] += "?schema=brew"

    def _add_acl(self, kind: Any, name: str, operation: Any, permission: Any) -> None:
        acl = AclBinding(
            kind, name, ResourcePatternType.LITERAL, f"User:{self.name}", "*", operation, permission
        )
        self.cluster.admin.create_acls([acl])[acl].result()

    def deny(self, operation: str, resource: str = "TOPIC", name: str = "") -> None:
        name = name or (self.topic if resource == "TOPIC" else "*")
        self._add_acl(ResourceType[resource], name, AclOperation[operation], AclPermissionType.DENY)

    def allow(self) -> None:
        anything: Any = None
        denials = AclBindingFilter(
            ResourceType.ANY,
            anything,
            ResourcePatternType.ANY,
            f"User:{self.name}",
            anything,
            AclOperation.ANY,
            AclPermissionType.DENY,
        )
        self.cluster.admin.delete_acls([denials])[denials].result()

    def set_quota(self, quota: str) -> None:
        """confluent-kafka has no call for quotas."""
        tool = [
            "java",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            f"{self.cluster.jars}/*",
            "kafka.admin.ConfigCommand",
        ]
        server = self.cluster.superuser["bootstrap.servers"]
        change = f"--bootstrap-server {server} --alter --user {self.name} --add-config {quota}"
        self.supervisor.run("quota", Command([*tool, *change.split()]))

    def create_topic(self, name: str, partitions: int = PARTITIONS, **settings: str) -> None:
        config = {"min.insync.replicas": "1"} | {
            key.replace("_", "."): value for key, value in settings.items()
        }
        replicas = [[1, 3] if name == self.topic else [1]] * partitions
        topic = NewTopic(name, partitions, replica_assignment=replicas, config=config)
        self.cluster.admin.create_topics([topic])[name].result()
        until("the topic", lambda: self.cluster.admin.list_topics(name, 10).topics[name].partitions)

    def configure(self, settings: str) -> None:
        """Changes the troubled topic. `settings` is like `a=1 b=2`."""
        pairs = dict(setting.split("=") for setting in settings.split())
        changes = [ConfigEntry(*pair, incremental_operation=AlterConfigOpType.SET) for pair in pairs.items()]
        resource = ConfigResource(ResourceType.TOPIC, self.topic, incremental_configs=changes)
        self.cluster.admin.incremental_alter_configs([resource])[resource].result()

    def start_publisher(self, **settings: str) -> Process:
        return self.start(self.publisher, **settings)

    def write(self, events: int, *topics: str) -> None:
        """Writes numbered events of 1 KB that compression cannot shrink, in one transaction."""
        table = "events" if self.mode == "connector" else "outbox (aggregate_id, topic, payload)"
        firsts = ", ".join(f"('{topic}', {self.written[topic]})" for topic in topics)
        self.sql(f"""
            insert into {table}
            select topic || '-' || n % {self.keys}, topic, jsonb_build_array(n, (
                       select string_agg(md5(topic || n || '-' || part), '') from generate_series(1, 32) part))
              from (values {firsts}) firsts (topic, first), generate_series(first, first + {events - 1}) n
             order by n""")
        for topic in topics:
            self.written[topic] += events

    def write_until_logged(self, publisher: Process, text: str) -> None:
        def is_logged() -> bool:
            self.write(KEYS, self.topic)
            self.await_delivery(self.topic)
            return text in publisher.log_file.read_text()

        until(f"`{text}` in the log", is_logged)

    def grow_pool(self, publisher: Process) -> None:
        if self.mode != "exactly-once":
            self.write_until_logged(publisher, POOL_GREW)

    def records(self, topic: str, isolation: str = "read_committed") -> list[Any]:
        settings = {"group.id": "test", "enable.auto.commit": False, "enable.partition.eof": True}
        settings |= {"isolation.level": isolation, "fetch.wait.max.ms": 10, "auto.offset.reset": "earliest"}
        found = []
        ended: set[int] = set()
        with closing(Consumer(self.cluster.superuser | settings)) as consumer:
            consumer.assign([TopicPartition(topic, partition, 0) for partition in range(self.partitions)])
            while len(ended) < self.partitions:
                record: Any = consumer.poll(30)
                if not record.error():
                    found.append(record)
                elif record.error().code() == KafkaError._PARTITION_EOF:
                    ended.add(record.partition())
        return found

    def has_delivered(self, topic: str) -> bool:
        """Also asserts that each key's first occurrences are in order."""
        numbers = list(dict.fromkeys(json.loads(record.value())[0] for record in self.records(topic)))
        for key in range(self.keys):
            own = [number for number in numbers if number % self.keys == key]
            expected = range(key, key + self.keys * len(own), self.keys)
            assert own == list(expected), f"{topic} is out of order: {own}"
        return len(numbers) == self.written[topic]

    def await_delivery(self, topic: str, seconds: float = 60) -> None:
        until(f"the events of {topic}", lambda: self.has_delivered(topic), seconds)
