"""Routine work of operators, as the manual describes it."""

from collections.abc import Iterator
from contextlib import contextmanager

from .action import Action
from .plan import Plan
from .system import REPLICAS, ROLES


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
