"""Faults of the handlers, each with its operator's remedy. Most targets are `SERVICE:KEY`."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import psycopg

from .action import Action
from .faults import Burst
from .ledger import Skip
from .plan import SERVICES, Plan
from .sources import source_of
from .system import System
from .writers import append

# The inverse of the handler's SLOW_EVENT_SECONDS.
SLOW_EVENTS_PER_SECOND = 2
# At this rate, the slowly failing first attempts take 9 of each receiver's 16 slots.
PROVIDER_EVENTS_PER_SECOND = 6


@contextmanager
def inject(system: System, service: str, keys: list[str], fault: str) -> Iterator[None]:
    faults = system.handlers[service].faults
    faults.update(dict.fromkeys(keys, fault))
    system.write_files()

    yield

    for key in keys:
        del faults[key]
    system.write_files()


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
        with inject(self.system, self.service, [self.key], self.fault):
            self.wait()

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


class SlowBurst(Burst):
    """The burst's key is slow at `first`. The padding ends there, so the burst cannot fill a window at `second`."""

    def claims(self) -> set[str]:
        return {self.target, f"first:{self.target}"}

    def run(self) -> None:
        with inject(self.system, "first", [self.target], "apply-slowly"):
            super().run()
            self.wait()

    def write(self, database: psycopg.Connection) -> None:
        """Small events occupy the handler for the whole action, while the large ones behind them fill the window."""
        for _ in range(self.seconds * SLOW_EVENTS_PER_SECOND):
            append(database, self.target)
        super().write(database)


class FailProvider(Action):
    """Each of the provider's keys gets one event, which keeps failing slowly. The duration starts after the last one.

    It must not share an episode with an action that destroys events, because no later event would let a key catch up.
    """

    is_local = True

    def run(self) -> None:
        keys = self.system.plan.provider_keys(self.target)
        with inject(self.system, self.target, keys, "fail-slowly"):
            self._write(keys)

            # The single failures start now, so that their retries compete with those of all the provider's keys.
            with inject(self.system, self.target, ["*"], "fail-once"):
                self.wait()

    def _write(self, keys: list[str]) -> None:
        with suppress(psycopg.OperationalError), self.system.connect(source_of(keys[0]).name) as database:
            for key in keys:
                with database.transaction():
                    append(database, key)
                time.sleep(1 / PROVIDER_EVENTS_PER_SECOND)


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
    SlowBurst,
    FailProvider,
    CrashHandler,
]
