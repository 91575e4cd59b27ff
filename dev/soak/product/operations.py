"""Routine work of operators, as the manual describes it."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from confluent_kafka import KafkaException
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # The package lacks __all__.
    AdminClient,
    NewPartitions,
)

from .action import Action
from .plan import Plan
from .system import REPLICAS, ROLES, TOPICS

PARTITIONS_PER_CHANGE = 3
# Kafka cannot remove partitions, so a long run must stop adding them.
MAX_ADDED_PARTITIONS = 12


class PauseInbox(Action):
    def run(self) -> None:
        self.system.operate(self.target, "brew inbox pause --why soak")
        self.wait()
        self.system.operate(self.target, "brew inbox resume")

    def remedy(self) -> None:
        """A restore can bring the pause back."""
        self.system.try_operate(self.target, "brew inbox resume")


class PauseOutbox(Action):
    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return plan.sources

    def run(self) -> None:
        self.system.operate(self.target, "brew outbox pause --why soak")
        self.wait()
        self.system.operate(self.target, "brew outbox resume")


class SwitchMode(Action):
    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return [name for name in plan.sources if name == "cdc"]

    def claims(self) -> set[str]:
        return {"mode"}

    def run(self) -> None:
        self.system.operate(self.target, "brew outbox mode polling")
        self.wait()
        self.system.operate(self.target, "brew outbox mode cdc")


class Scale(Action):
    """Goes to three replicas, to one, and back to two."""

    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return ROLES

    def claims(self) -> set[str]:
        return {f"{self.target}-2"}

    def run(self) -> None:
        self.system.start_replica(f"{self.target}-3")
        self.system.supervisor.sleep(self.seconds / 2)
        self.system.stop_replica(f"{self.target}-2")
        self.system.stop_replica(f"{self.target}-3")
        self.system.supervisor.sleep(self.seconds / 2)
        self.system.start_replica(f"{self.target}-2")


class RotatePartition(Action):
    """Like pg_partman, it keeps a detached partition for a while."""

    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return [name for name in plan.sources if name == "connector"]

    def claims(self) -> set[str]:
        return {"postgres"}

    def run(self) -> None:
        periods = "select max(substring(relname from '^events_([0-9]+)$')::integer) from pg_class"
        [(old,)] = self.system.sql(self.target, periods)
        self._alter(f"""create table events_{old + 1} partition of events for values in ({old + 1});
                        alter table events alter period set default {old + 1}""")
        self._alter(f"alter table events detach partition events_{old}")
        self.wait()
        self._alter(f"drop table events_{old}")

    def _alter(self, statement: str) -> None:
        self.system.sql(self.target, f"set lock_timeout = '300ms'; {statement}")


class AddPartitions(Action):
    """Adds partitions to a service's topic with Kafka's own API. Publishers must keep their stored count."""

    def claims(self) -> set[str]:
        return {f"topic {self.target}"}

    def run(self) -> None:
        supervisor = self.system.supervisor
        # A publisher of 1.6.0 would use the new partitions at once.
        supervisor.wait_for("the end of the upgrade", lambda: not self.system.runs_previous())

        limit = self.system.plan.partitions + MAX_ADDED_PARTITIONS
        count = min(self.present_count() + PARTITIONS_PER_CHANGE, limit)
        supervisor.wait_for(f"{count} partitions in {TOPICS[self.target]}", lambda: self.try_change(count))

    def try_change(self, count: int) -> bool:
        admin = self._admin()
        topic = TOPICS[self.target]
        # Kafka also refuses a count that the topic already has.
        with suppress(KafkaException):
            admin.create_partitions([NewPartitions(topic, count)], request_timeout=10)[topic].result()
        return self.present_count() >= count

    def present_count(self) -> int:
        admin = self._admin()
        topic = TOPICS[self.target]
        partitions: set[int] = set()

        def query() -> bool:
            with suppress(KafkaException):
                partitions.update(admin.list_topics(topic, timeout=10).topics[topic].partitions)
            return bool(partitions)

        self.system.supervisor.wait_for(f"the partitions of {topic}", query)
        return len(partitions)

    def _admin(self) -> AdminClient:
        """Another action may have stopped any one broker."""
        configs = [broker.superuser_config() for broker in self.system.kafka.brokers]
        servers = ",".join(config["bootstrap.servers"] for config in configs)
        return AdminClient(configs[0] | {"bootstrap.servers": servers})


class Repartition(AddPartitions):
    """Moves keys to other partitions. It also adopts those that `add-partitions` has added."""

    def try_change(self, count: int) -> bool:
        writers = self.system.plan.sources if self.target == "first" else ["first"]
        options = f"--topic {TOPICS[self.target]} --partitions {max(count, self.present_count())}"
        line = f"brew outbox repartition {options} --timeout 30s --why soak"
        return self.system.try_operate_outboxes(writers, line).returncode == 0

    def remedy(self) -> None:
        """A restore can undo the cut, which stops the topic, or bring the command's pause back."""
        self.try_change(self.present_count())


class Restore(Action):
    """Sets a service's database back by the action's duration. Its receivers and publishers keep running."""

    def claims(self) -> set[str]:
        return {"postgres", f"database {self.target}", f"handler {self.target}"}

    def run(self) -> None:
        with self._exclusive():
            self.system.sql("postgres", f"create database backup template {self.target} strategy file_copy")
        self.wait()

        handler = self.system.handlers[self.target].process
        handler.kill()
        with self._exclusive():
            self.system.sql("postgres", f"drop database {self.target} with (force)")
            self.system.sql("postgres", f"alter database backup rename to {self.target}")
        handler.start()

    @contextmanager
    def _exclusive(self) -> Iterator[None]:
        end_sessions = (
            f"select pg_terminate_backend(pid) from pg_stat_activity where datname = '{self.target}'"
        )
        self.system.sql("postgres", f"alter database {self.target} allow_connections false")
        self.system.supervisor.wait_for(
            "the sessions to end", lambda: not self.system.sql("postgres", end_sessions)
        )
        yield
        self.system.sql("postgres", f"alter database {self.target} allow_connections true")


class Upgrade(Action):
    """Both versions run side by side for the action's duration."""

    @staticmethod
    def targets(plan: Plan) -> list[str]:
        return ["brew"] if plan.starts_on_previous else []

    def claims(self) -> set[str]:
        return set(REPLICAS)

    def run(self) -> None:
        self.system.is_previous = False
        self.system.migrate()
        self._replace(REPLICAS[::2])
        self.wait()
        self._replace([*REPLICAS[1::2], "console"])

    def remedy(self) -> None:
        for service in self.system.handlers:
            self.system.try_operate(service, f"brew dlq redrive --of {service} --all")

    def _replace(self, names: list[str]) -> None:
        for name in names:
            self.system.stop_replica(name)
            self.system.start_replica(name)


KINDS: list[type[Action]] = [PauseInbox, PauseOutbox, SwitchMode, Scale, RotatePartition, Restore, Upgrade]
KINDS += [AddPartitions, Repartition]
