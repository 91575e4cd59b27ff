"""Checks the ACLs in users.yaml on a real broker. KAFKA_JARS names the folder with Kafka's jars.

The tables state what each program needs. They are deliberately not derived from users.yaml.
Everything that they omit must be denied.
"""

import logging
import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicCollection, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AdminClient,
    ConfigResource,
    NewTopic,
    ResourceType,
)

from harness.credentials import Credentials
from harness.installation import empty_folder
from harness.kafka_cluster import KafkaCluster
from harness.kafka_users import read_acls
from harness.processes import Supervisor

ORDER, INVENTORY, PAYMENT = "order-service", "inventory-service", "payment-service"
PUBLISHER, TOPICS_JOB, OPERATOR = "outbox-publisher", "brew-topics", "brew-operator"
USERS = (ORDER, INVENTORY, PAYMENT, PUBLISHER, TOPICS_JOB, OPERATOR)

DESCRIBE = {"DESCRIBE"}
READ, WRITE, CREATE = DESCRIBE | {"READ"}, DESCRIBE | {"WRITE"}, DESCRIBE | {"CREATE"}
CONSUME = READ | {"DESCRIBE_CONFIGS"}
EVENTS = {PUBLISHER: CONSUME | WRITE, OPERATOR: CONSUME | WRITE, TOPICS_JOB: CREATE}
DEAD_LETTERS = {OPERATOR: CONSUME | WRITE, TOPICS_JOB: CREATE}
PROGRESS = {PUBLISHER: READ | WRITE, TOPICS_JOB: CREATE}

# Maps each resource to the operations that each user may perform on it.
Table = dict[str, dict[str, set[str]]]
TOPICS: Table = {
    "brew.orders.v1": {**EVENTS, ORDER: READ, INVENTORY: CONSUME, PAYMENT: CONSUME},
    "brew.inventory.v1": {**EVENTS, INVENTORY: READ, ORDER: CONSUME},
    "brew.payments.v1": {**EVENTS, PAYMENT: READ, ORDER: CONSUME},
    "brew.orders.v1.inventory-service.dlq": {**DEAD_LETTERS, INVENTORY: READ | WRITE},
    "brew.orders.v1.payment-service.dlq": {**DEAD_LETTERS, PAYMENT: READ | WRITE},
    "brew.inventory.v1.order-service.dlq": {**DEAD_LETTERS, ORDER: READ | WRITE},
    "brew.payments.v1.order-service.dlq": {**DEAD_LETTERS, ORDER: READ | WRITE},
    "brew.progress.order-service": PROGRESS,
    "brew.progress.inventory-service": PROGRESS,
    "brew.progress.payment-service": PROGRESS,
    "brew.unrelated": {TOPICS_JOB: CREATE},
    "unrelated": {},
}
GROUPS: Table = {
    "order-service": {ORDER: READ, OPERATOR: DESCRIBE},
    "inventory-service": {INVENTORY: READ, ORDER: DESCRIBE, OPERATOR: DESCRIBE},
    "payment-service": {PAYMENT: READ, ORDER: DESCRIBE, OPERATOR: DESCRIBE},
    "brew.answered.inventory-service": {INVENTORY: READ, ORDER: DESCRIBE, OPERATOR: DESCRIBE},
    "brew.answered.payment-service": {PAYMENT: READ, ORDER: DESCRIBE, OPERATOR: DESCRIBE},
    "brew-reader": dict.fromkeys((ORDER, INVENTORY, PAYMENT, PUBLISHER, OPERATOR), DESCRIBE),
    "unrelated": {OPERATOR: DESCRIBE},
}
TRANSACTIONAL_IDS: Table = {
    "brew-relay-order-service-0": {PUBLISHER: WRITE},
    "brew-relay-inventory-service-1": {PUBLISHER: WRITE},
    "brew-relay-payment-service-3": {PUBLISHER: WRITE},
    "unrelated": {},
}
CLUSTER: Table = {"kafka-cluster": {TOPICS_JOB: {"DESCRIBE_CONFIGS"}, OPERATOR: DESCRIBE}}
TIMEOUT_SECONDS = 30


def is_allowed(request: Callable[[], object]) -> bool:
    """Only an authorization error counts as a denial. Any other error fails the test."""
    try:
        request()
    except KafkaException as error:
        if error.args[0].name().endswith("_AUTHORIZATION_FAILED"):
            return False
        raise
    return True


def authorized_operations(description: Future[Any]) -> set[str]:
    if not is_allowed(description.result):
        return set()
    return {operation.name for operation in description.result().authorized_operations or []}


@pytest.fixture(scope="module")
def kafka(pytestconfig: pytest.Config) -> Iterator[KafkaCluster]:
    logs = empty_folder(Path(pytestconfig.option.logs, "broker"))
    with TemporaryDirectory(prefix="brew-acls-") as folder, closing(Supervisor(logs)) as supervisor:
        cluster = KafkaCluster(supervisor, Credentials(Path(folder, "credentials")), size=1)
        cluster.start(Path(os.environ["KAFKA_JARS"]).resolve(), Path(folder))
        create_resources(cluster)
        yield cluster


@pytest.fixture(scope="module")
def admins(kafka: KafkaCluster) -> Iterator[dict[str, AdminClient]]:
    clients = {user: AdminClient(kafka.client_config(user)) for user in USERS}
    yield clients
    clients.clear()


def create_resources(kafka: KafkaCluster) -> None:
    broker = kafka.brokers[0]
    admin = broker.admin()
    for created in admin.create_topics([NewTopic(topic, 1) for topic in TOPICS]).values():
        created.result()
    for group in GROUPS:
        with closing(Consumer(broker.superuser_config() | {"group.id": group})) as consumer:
            consumer.committed([TopicPartition("unrelated", 0)], TIMEOUT_SECONDS)
            consumer.commit(offsets=[TopicPartition("unrelated", 0, 0)], asynchronous=False)


def check(
    subtests: pytest.Subtests, table: Table, operation: str, request: Callable[[str, str], object]
) -> None:
    """Sends `request` as every user for every resource."""
    for resource, expected in table.items():
        with ThreadPoolExecutor(len(USERS)) as pool:
            allowed = {user: pool.submit(is_allowed, partial(request, user, resource)) for user in USERS}
        for user in USERS:
            with subtests.test(user=user, resource=resource):
                assert allowed[user].result() == (operation in expected.get(user, set()))


def test_tables_cover_every_user_and_rule() -> None:
    tables: dict[object, Table] = {
        ResourceType.TOPIC: TOPICS,
        ResourceType.GROUP: GROUPS,
        ResourceType.BROKER: CLUSTER,
        ResourceType.TRANSACTIONAL_ID: TRANSACTIONAL_IDS,
    }
    assert sorted(read_acls()) == sorted(USERS)
    for acls in read_acls().values():
        for acl in acls:
            assert any(name.startswith(acl.name.removesuffix("*")) for name in tables[acl.restype]), acl


def test_all_topic_operations(admins: dict[str, AdminClient], subtests: pytest.Subtests) -> None:
    for user, admin in admins.items():
        found = admin.describe_topics(TopicCollection(list(TOPICS)), include_authorized_operations=True)
        for topic, expected in TOPICS.items():
            with subtests.test(user=user, topic=topic):
                assert authorized_operations(found[topic]) == expected.get(user, set())


def test_all_group_operations(admins: dict[str, AdminClient], subtests: pytest.Subtests) -> None:
    for user, admin in admins.items():
        for group, expected in GROUPS.items():
            with subtests.test(user=user, group=group):
                found = admin.describe_consumer_groups([group], include_authorized_operations=True)
                assert authorized_operations(found[group]) == expected.get(user, set())


def test_produce(kafka: KafkaCluster, subtests: pytest.Subtests) -> None:
    producers = {user: Producer(kafka.client_config(user)) for user in USERS}

    def produce(user: str, topic: str) -> None:
        errors: list[KafkaError | None] = []
        producer = producers[user]
        producer.produce(topic, b"record", on_delivery=lambda error, _record: errors.append(error))
        producer.flush(TIMEOUT_SECONDS)
        if errors[0] is not None:
            raise KafkaException(errors[0])

    check(subtests, TOPICS, "WRITE", produce)


def test_create_topic(admins: dict[str, AdminClient], subtests: pytest.Subtests) -> None:
    def create(user: str, topic: str) -> None:
        try:
            admins[user].create_topics([NewTopic(topic, 1)])[topic].result()
        except KafkaException as error:
            # The broker checks the ACLs first.
            if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                raise

    check(subtests, TOPICS, "CREATE", create)


def test_describe_configs(admins: dict[str, AdminClient], subtests: pytest.Subtests) -> None:
    def describe(user: str, topic: str) -> None:
        resource = ConfigResource("topic", topic)
        admins[user].describe_configs([resource])[resource].result()

    check(subtests, TOPICS, "DESCRIBE_CONFIGS", describe)


def test_describe_broker_configs(admins: dict[str, AdminClient], subtests: pytest.Subtests) -> None:
    def describe(user: str, _cluster: str) -> None:
        resource = ConfigResource("broker", "1")
        admins[user].describe_configs([resource])[resource].result()

    check(subtests, CLUSTER, "DESCRIBE_CONFIGS", describe)


def test_transactions(kafka: KafkaCluster, subtests: pytest.Subtests) -> None:
    def initialize(user: str, transactional_id: str) -> None:
        # Without a logger, the client prints every expected denial.
        settings = {"transactional.id": transactional_id, "logger": logging.getLogger("kafka")}
        producer = Producer(kafka.client_config(user) | settings)
        producer.init_transactions(TIMEOUT_SECONDS)

    check(subtests, TRANSACTIONAL_IDS, "WRITE", initialize)
