"""The ways in which events enter Kafka. Each has its own database, and the same name there and in the publisher."""

import json
from dataclasses import dataclass, field

EVENTS_TOPIC = "soak.events"
POINTS_TOPIC = "soak.points"
KEYS_PER_SOURCE = 12

# The writers' own history. It has a row for exactly those events that must take effect.
HISTORY = """
    create table written (key text, number bigserial, due_at timestamptz, primary key (key, number))"""
APPEND = f"outbox_append(%(key)s, '{EVENTS_TOPIC}', %(payload)s)"
OWN_TABLE = """
    create table events (id uuid default gen_random_uuid(), aggregatetype text default 'events', aggregateid text,
                         payload jsonb, period integer default 0)"""
INSERT_OWN = "insert into events (aggregateid, payload) values (%(key)s, %(payload)s)"
CONNECTOR_FILE = json.dumps(
    {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "table.include.list": "public.events.*",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "transforms": "outbox",
        "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
        "transforms.outbox.route.topic.replacement": "soak.${routedByValue}",
    }
)


@dataclass
class Source:
    name: str
    # `{tenant}` stands for 0 or 1.
    append: str = f"select {APPEND}"
    schema: str = ""
    prepare: list[str] = field(default_factory=list)
    # Arguments of outbox-publisher, for after `migrate`.
    install: str = ""
    settings: dict[str, str] = field(default_factory=dict)
    delay_seconds: int = 0

    def key_names(self) -> list[str]:
        """The first key gets half of the events."""
        return [f"{self.name}-{number}" for number in range(KEYS_PER_SOURCE)]


ALL = [
    Source("polling"),
    Source("cdc", install="setup-cdc"),
    Source("once", settings={"DELIVERY": "exactly-once"}),
    Source(
        "tenants",
        append=f"select tenant_{{tenant}}.{APPEND}",
        schema="tenant_*",
        prepare=["create schema tenant_0", "create schema tenant_1"],
    ),
    Source(
        "bridge",
        append=INSERT_OWN,
        schema="brew",
        prepare=[OWN_TABLE],
        install=f"bridge --table public.events --key aggregateid --topic '{EVENTS_TOPIC}' --payload payload --id id",
    ),
    Source(
        "connector",
        append=INSERT_OWN,
        schema="brew",
        prepare=[
            f"{OWN_TABLE} partition by list (period)",
            "create table events_0 partition of events for values in (0)",
            "create publication dbz_publication for table events",
            "select pg_create_logical_replication_slot('debezium', 'pgoutput', failover => true)",
        ],
    ),
    Source(
        "timers",
        append=f"select outbox_schedule(%(number)s::text, %(due_at)s, %(key)s, '{EVENTS_TOPIC}', %(payload)s)",
        delay_seconds=2,
    ),
]
SOURCES = {source.name: source for source in ALL}


def source_of(key: str) -> Source:
    return SOURCES[key.partition("-")[0]]
