"""Compares the writers' history with the handlers' effects. It reads none of Brew's tables."""

from collections import Counter, defaultdict
from dataclasses import dataclass
from itertools import zip_longest

import psycopg

from .plan import SERVICES
from .sources import source_of
from .system import System

# The highest event number of each key.
Heads = dict[str, int]

HEADS = "select key, (select coalesce(max(number), 0) from {rows} and key = keys.key) from unnest(%s::text[]) keys (key)"


@dataclass
class Gap:
    """Events that an action has destroyed. Once Brew reports that, `service` and its successor may lack them."""

    service: str
    # The role whose `doctor` must report the gap.
    reporter: str
    after: Heads
    through: Heads
    is_reported: bool = False

    def covers(self, key: str, number: int) -> bool:
        return self.is_reported and key in self.after and self.after[key] < number <= self.through[key]


@dataclass(frozen=True)
class Skip:
    service: str
    key: str
    number: int


class Ledger:
    def __init__(self, system: System) -> None:
        self.system = system
        self.gaps: list[Gap] = []
        self.skips: set[Skip] = set()
        self._connections: dict[str, psycopg.Connection] = {}
        self._last_heads: dict[str, Heads] = {}

    def written_heads(self, may_be_stale: bool = False) -> Heads:
        heads: Heads = {}
        for source in self.system.sources:
            keys = [key for key in self.system.plan.judged_keys() if source_of(key) is source]
            heads |= self._heads(source.name, "written where due_at <= now()", keys, may_be_stale)
        return heads

    def applied_heads(self, service: str, may_be_stale: bool = False) -> Heads:
        return self._heads(service, "effects where true", self.system.plan.judged_keys(), may_be_stale)

    def first_wrong_event(self) -> str | None:
        """Each key's effects must be the start of its history. The history is read last, so it has every effect."""
        applied = {name: self._numbers(name, "effects order by n") for name in SERVICES}
        written: dict[str, list[int]] = defaultdict(list)
        for source in self.system.sources:
            written |= self._numbers(source.name, "written order by number")

        for service in SERVICES:
            for key, numbers in applied[service].items():
                if wrong := self._compare(service, key, written[key], numbers):
                    return f"{service}, key {key}: {wrong}"
        return None

    def _compare(self, service: str, key: str, written: list[int], applied: list[int]) -> str | None:
        chain = SERVICES[: SERVICES.index(service) + 1]
        due = {
            number for number in written if not any(Skip(name, key, number) in self.skips for name in chain)
        }
        for number, times in Counter(applied).items():
            if number not in due:
                return f"event {number} took effect, although it was rolled back, cancelled or skipped"
            if times > 1:
                return f"event {number} took effect {times} times"

        gaps = [gap for gap in self.gaps if gap.service in chain]
        last = max(applied)
        required = {
            number for number in due if number <= last and not any(gap.covers(key, number) for gap in gaps)
        }
        for expected, found in zip_longest(sorted(required), filter(required.__contains__, applied)):
            if expected != found:
                fate = "took effect later" if expected in applied else "is missing"
                return f"event {found or last} overtook event {expected}, which {fate}"
        return None

    def _numbers(self, database: str, rows: str) -> dict[str, list[int]]:
        numbers = defaultdict(list)
        for key, number in self.system.sql(database, f"select key, number from {rows}"):
            numbers[key].append(number)
        return numbers

    def _heads(self, database: str, rows: str, keys: list[str], may_be_stale: bool) -> Heads:
        """With `may_be_stale`, an unavailable database gives its previous result."""
        heads = self._last_heads.setdefault(database, dict.fromkeys(keys, 0))

        def attempt() -> bool:
            try:
                connection = self._connections.pop(database, None) or self.system.connect(database)
                heads.update(connection.execute(HEADS.format(rows=rows).encode(), [keys]).fetchall())
            except psycopg.OperationalError:
                return may_be_stale
            self._connections[database] = connection
            return True

        self.system.supervisor.wait_for(f"the database {database}", attempt)
        return heads.copy()
