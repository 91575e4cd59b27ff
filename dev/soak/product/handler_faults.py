"""Faults of the handlers, each with its operator's remedy. A target is `SERVICE:KEY`."""

import json
from contextlib import suppress

import psycopg

from .action import Action
from .ledger import Skip
from .plan import SERVICES, Plan
from .sources import source_of
from .writers import append


class Fail(Action):
    """The key must recover without an operator."""

    is_local = True
    fault = "fail"

    @staticmethod
    def targets(plan: Plan) -> list[str]:
        # With few targets, faults often meet on one key.
        return [
            f"{name}:{source}-{number}" for name in SERVICES for source in plan.sources for number in (0, 1)
        ]

    @property
    def service(self) -> str:
        return self.target.partition(":")[0]

    @property
    def key(self) -> str:
        return self.target.partition(":")[2]

    def run(self) -> None:
        faults = self.system.handlers[self.service].faults
        faults[self.key] = self.fault
        self.system.write_files()
        self.wait()
        del faults[self.key]
        self.system.write_files()

    def failed_rows(self, error_ending: str) -> frozenset[int]:
        status = self.system.try_operate(self.service, "brew inbox status --json").stdout
        events = [event for consumer in json.loads(status or "[]") for event in consumer["events"]]
        return frozenset(event["id"] for event in events if (event["error"] or "").endswith(error_ending))


class Hang(Fail):
    """The requests commit when the fault ends, even if they have timed out."""

    fault = "hang"


class RejectThenRetry(Fail):
    fault = "reject"

    def remedy(self) -> None:
        self.system.try_operate(self.service, f"brew inbox retry --key {self.key}")


class RejectThenRedrive(Fail):
    fault = "reject"

    def remedy(self) -> None:
        self.system.try_operate(self.service, f"brew dlq redrive --of {self.service} --all")


class CommitLate(Fail):
    fault = "commit-late"
    # The receiver gets one round to notice a late commit by itself.
    earlier_rows = frozenset[int]()

    def remedy(self) -> None:
        """Another fault can prevent both late commits, for any key of the batch."""
        rows = self.failed_rows("the id is not in the inbox")
        for row in rows & self.earlier_rows:
            self.system.try_operate(self.service, f"brew inbox retry {row}")
        self.earlier_rows = rows


class PoisonThenSkip(Fail):
    number = 0

    def run(self) -> None:
        name = source_of(self.key).name
        with (
            suppress(psycopg.OperationalError),
            self.system.connect(name) as database,
            database.transaction(),
        ):
            self.number = append(database, self.key, poisons=self.service)
        self.wait()

    def remedy(self) -> None:
        for row in self.failed_rows(f"poisoned {self.key}/{self.number}"):
            self.ledger.skips.add(Skip(self.service, self.key, self.number))
            self.system.try_operate(self.service, f"brew inbox skip {row} --why soak")


class CrashHandler(Action):
    def claims(self) -> set[str]:
        return {f"handler {self.target}"}

    def run(self) -> None:
        process = self.system.handlers[self.target].process
        process.kill()
        self.wait()
        process.start()


KINDS: list[type[Action]] = [
    Fail,
    Hang,
    RejectThenRetry,
    RejectThenRedrive,
    CommitLate,
    PoisonThenSkip,
    CrashHandler,
]
