"""Faults of processes, servers and connections, and unusual writers."""

import json
from contextlib import suppress

import psycopg
from confluent_kafka import OFFSET_END, TopicPartition

from harness.network import Proxy
from harness.processes import Process

from .action import Action
from .ledger import Gap, Skip
from .plan import Plan
from .sources import SOURCES, source_of
from .system import REPLICAS, TOPICS
from .writers import LARGE_BYTES, append

SLOW_SECONDS = 0.3
# Above kafka.max_message_bytes.
OVERSIZE_BYTES = 1_200_000
DISCARD_SECONDS = 20
BURST_BYTES = 10_000_000


class Kill(Action):
    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return REPLICAS

    def process(self) -> Process:
        return self.system.replicas[self.target].process

    def run(self) -> None:
        self.process().kill()
        self.wait()
        self.process().start()


class Freeze(Kill):
    def run(self) -> None:
        self.process().freeze()
        self.wait()
        self.process().thaw()


class KillBroker(Kill):
    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return ["1", "2", "3"]

    def claims(self) -> set[str]:
        return {"brokers"}

    def process(self) -> Process:
        return self.system.kafka.brokers[int(self.target) - 1].process

    def run(self) -> None:
        super().run()
        self.system.kafka.wait_until_in_sync()


class FreezeBroker(KillBroker, Freeze):
    pass


class Cut(Action):
    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return ["postgres", "kafka"]

    def claims(self) -> set[str]:
        return {f"{self.kind()} {self.target}"}

    def proxies(self) -> list[Proxy]:
        if self.target == "postgres":
            return [self.system.postgres.proxy]
        return [broker.proxy for broker in self.system.kafka.brokers]

    def run(self) -> None:
        for proxy in self.proxies():
            proxy.cut()
        self.wait()
        for proxy in self.proxies():
            proxy.restore()


class Silence(Cut):
    """The servers learn of the lost connections when the action ends. The clients never do."""

    def run(self) -> None:
        for proxy in self.proxies():
            proxy.silence()
        self.wait()
        for proxy in self.proxies():
            proxy.close_silenced()


class Slow(Cut):
    def run(self) -> None:
        for proxy in self.proxies():
            proxy.delay_seconds = SLOW_SECONDS
        self.wait()
        for proxy in self.proxies():
            proxy.delay_seconds = 0


class Crash(Action):
    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return ["postgres"]

    def run(self) -> None:
        self.system.postgres.primary.process.kill()
        self.wait()
        self.system.postgres.restart_primary()


class DropSlot(Action):
    """Only connector mode may lose events with its slot."""

    gap: Gap | None = None

    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return [name for name in plan.sources if name in ("cdc", "connector")]

    def claims(self) -> set[str]:
        return {"postgres"}

    def run(self) -> None:
        drop = f"""select pg_terminate_backend(active_pid, 1000), pg_drop_replication_slot(slot_name)
                     from pg_replication_slots where database = '{self.target}'"""
        # A slot that is still being created disappears with its session.
        with suppress(psycopg.errors.UndefinedObject):
            self.system.sql(self.target, drop)
        self.note_lost_slot()
        self.wait()

    def note_lost_slot(self) -> None:
        usable = (
            "select 1 from pg_replication_slots where slot_name = 'debezium' and invalidation_reason is null"
        )
        if "connector" in self.system.outboxes and not self.system.sql("postgres", usable):
            heads = self.ledger.applied_heads("first")
            after = {key: heads[key] for key in SOURCES["connector"].key_names()}
            self.gap = Gap("first", "publisher", after, self.ledger.written_heads())
            self.ledger.gaps.append(self.gap)

    def remedy(self) -> None:
        if self.gap and self.accept_reported_gap("publisher", "connector"):
            self.gap.through = self.ledger.written_heads()


class ExceedWalLimit(DropSlot):
    """Uses up WAL faster than a logical slot can release it. Each commit waits for the standby, whose slot survives."""

    def run(self) -> None:
        self._set_limit("32MB")
        for _ in range(5):
            self.system.sql("postgres", "select pg_switch_wal(), pg_logical_emit_message(true, 'soak', '')")
        self.system.sql("postgres", "checkpoint")
        self._set_limit("-1")
        self.note_lost_slot()
        self.wait()

    def _set_limit(self, limit: str) -> None:
        self.system.sql("postgres", f"alter system set max_slot_wal_keep_size = '{limit}'")
        self.system.sql("postgres", "select pg_reload_conf()")


class FailOver(DropSlot):
    """It does not wait until the standby has copied the slots."""

    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return ["postgres"]

    def run(self) -> None:
        self.system.postgres.fail_over()
        self.system.write_files()
        self.system.postgres.build_standby()
        self.note_lost_slot()


class ExpireRecords(Action):
    """Kafka's retention ends while a service's receivers are down."""

    def claims(self) -> set[str]:
        return {"brokers", f"database {self.target}", f"{self.target}-1", f"{self.target}-2"}

    def run(self) -> None:
        receivers = [self.system.replicas[f"{self.target}-{number}"].process for number in (1, 2)]
        for receiver in receivers:
            receiver.kill()
        after = self.ledger.applied_heads(self.target)
        self.wait()

        admin = self.system.kafka.brokers[0].admin()
        topic = TOPICS[self.target]
        ends = [
            TopicPartition(topic, number, OFFSET_END)
            for number in admin.list_topics().topics[topic].partitions
        ]
        self.system.supervisor.wait_for(
            "Kafka to delete records",
            lambda: not any(deletion.exception() for deletion in admin.delete_records(ends).values()),
        )
        self.ledger.gaps.append(Gap(self.target, self.target, after, self.ledger.written_heads()))
        for receiver in receivers:
            receiver.start()

    def remedy(self) -> None:
        self.accept_reported_gap(self.target, self.target)


class LongTransaction(Action):
    is_local = True

    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return [f"{source}-{number}" for source in plan.sources for number in (0, 1)]

    def run(self) -> None:
        name = source_of(self.target).name
        with (
            suppress(psycopg.OperationalError),
            self.system.connect(name) as database,
            database.transaction(),
        ):
            self.write(database)

    def write(self, database: psycopg.Connection) -> None:
        append(database, self.target)
        self.wait()


class Burst(LongTransaction):
    """Writes more than a receiver keeps in memory."""

    def write(self, database: psycopg.Connection) -> None:
        for _ in range(BURST_BYTES // LARGE_BYTES):
            append(database, self.target, LARGE_BYTES)


class OversizeThenDiscard(LongTransaction):
    @staticmethod
    def targets(plan: Plan) -> list[str]:
        """The other sources refuse such an event in the writer's transaction."""
        return [f"{source}-0" for source in plan.sources if source in ("bridge", "connector")]

    def write(self, database: psycopg.Connection) -> None:
        self.ledger.skips.add(Skip("first", self.target, append(database, self.target, OVERSIZE_BYTES)))

    def remedy(self) -> None:
        """A bridge parks the row in several parts, one after another."""
        self.system.supervisor.poll(lambda: not self._discard_parked(), DISCARD_SECONDS)

    def _discard_parked(self) -> bool:
        name = source_of(self.target).name
        rows = json.loads(self.system.try_operate(name, "brew outbox parked --json").stdout or "[]")
        ids = " ".join(str(row["outbox_id"]) for row in rows if row["parked"])
        return (
            bool(ids)
            and self.system.try_operate(name, f"brew outbox discard {ids} --why soak").returncode == 0
        )


KINDS: list[type[Action]] = [
    Kill,
    Freeze,
    KillBroker,
    FreezeBroker,
    Cut,
    Silence,
    Slow,
    Crash,
    DropSlot,
    FailOver,
]
KINDS += [ExceedWalLimit, ExpireRecords, LongTransaction, Burst, OversizeThenDiscard]
