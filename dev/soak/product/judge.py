"""Applies the four rules: safety, progress, honesty and bounds."""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from harness.processes import log

from .alerts import Alert, Prometheus
from .ledger import Heads, Ledger
from .plan import SERVICES
from .sources import source_of
from .system import APPLICATION_NAME, REPLICAS, ROLES, System

SAMPLE_SECONDS = 2
RECOVERY_SECONDS = 180
REMEDY_SECONDS = 20
# A recovery must last this long, so that a flapping alert does not pass.
HEALTHY_SECONDS = 8
# A healthy key can wait 30 seconds for a hanging batch, or for a frozen publisher's locks.
HEALTHY_STALL_SECONDS = 65
# OutboxDoesNotFlow needs 60 seconds, and its gauge and Prometheus each add a few.
LONG_STALL_SECONDS = 90
# How far each level may stay above its value before the first episode.
ALLOWANCES = {"connections": 15, "MB of retained WAL": 24} | {
    f"MB in {name}": 64 for name in [*REPLICAS, "console"]
}
LEVELS = f"""
    select (select count(*) from pg_stat_activity where datname <> '' and application_name <> '{APPLICATION_NAME}'),
           (select max(pg_current_wal_lsn() - restart_lsn) / 1e6 from pg_replication_slots)"""


@dataclass
class Flow:
    """One key at one service."""

    head: int = 0
    moved_at: float = field(default_factory=time.monotonic)
    # When the key last moved, or an alert last explained its stall.
    explained_at: float = field(default_factory=time.monotonic)


class Judge:
    def __init__(self, system: System, prometheus: Prometheus) -> None:
        self.system = system
        self.prometheus = prometheus
        self.ledger = Ledger(system)
        self.flows = {name: {key: Flow() for key in system.plan.judged_keys()} for name in SERVICES}
        # The keys that the episode's actions cannot delay.
        self.healthy_keys: set[str] = set()
        self.alerts: set[Alert] = set()
        self.raised_alerts: Counter[str] = Counter()
        self.longest_stall = 0.0
        self._baseline: dict[str, float] = {}
        self._broken_rules: set[str] = set()

    def watch(self) -> None:
        """Waits for the next sample, and checks it."""
        self.system.supervisor.sleep(SAMPLE_SECONDS)
        alerts = self.prometheus.alerts()
        self.raised_alerts.update({alert.name for alert in alerts - self.alerts if alert.has_short_ranges})
        self.alerts = alerts

        offered = self.ledger.written_heads(may_be_stale=True)
        for service, flows in self.flows.items():
            applied = self.ledger.applied_heads(service, may_be_stale=True)
            for key, head in applied.items():
                if head != flows[key].head or head >= offered[key]:
                    flows[key] = Flow(head)
            for key in flows:
                self._check_stall(service, key)
            offered = applied

    def await_recovery(self, start_remedies: Callable[[], None]) -> None:
        """Waits under load until everything written so far is applied, and the system is healthy."""
        started = time.monotonic()
        remedied_at = started
        target = self.ledger.written_heads()
        unhealthy_at = started
        while time.monotonic() < unhealthy_at + HEALTHY_SECONDS:
            self.watch()
            complaints = list(self._complaints(target))
            if not complaints:
                continue

            if time.monotonic() > started + RECOVERY_SECONDS:
                for complaint in complaints:
                    self._fail(f"{complaint}, {RECOVERY_SECONDS} s after the last action")
                break
            if time.monotonic() > remedied_at + REMEDY_SECONDS:
                log(f"  waiting: {complaints[0]}")
                start_remedies()
                remedied_at = time.monotonic()
            unhealthy_at = time.monotonic()

        log(f"waited {unhealthy_at - started:.0f} s for the recovery")
        self._baseline = self._baseline or self.levels()

    def check_effects(self) -> None:
        if wrong := self.ledger.first_wrong_event():
            self._fail(f"Safety: {wrong}")

    def check_doctors(self) -> None:
        for role in ROLES:
            result = self.system.doctor(role)
            if result.returncode:
                self._fail(f"Honesty: the system has recovered, but `doctor` fails for {role}:\n{result.stdout}")

    def levels(self) -> dict[str, float]:
        [(connections, wal)] = self.system.sql("postgres", LEVELS)
        levels = {"connections": connections, "MB of retained WAL": float(wal)}
        for name, replica in self.system.replicas.items():
            status = Path(f"/proc/{replica.process.child.pid}/status").read_text()
            levels[f"MB in {name}"] = int(status.split("RssAnon:")[1].split()[0]) / 1000
        return levels

    def _check_stall(self, service: str, key: str) -> None:
        now = time.monotonic()
        flow = self.flows[service][key]
        stall = now - flow.moved_at
        self.longest_stall = max(self.longest_stall, stall)
        if key in self.healthy_keys and stall > HEALTHY_STALL_SECONDS:
            self._fail(f"Progress: the healthy key {key} has not moved at {service} for {stall:.0f} s")

        if any(self._explains(alert, service, key) for alert in self.alerts):
            flow.explained_at = now
        if now - flow.explained_at > LONG_STALL_SECONDS:
            self._fail(
                f"Honesty: {key} has not moved at {service} for {stall:.0f} s, and no alert's condition holds"
            )

    def _explains(self, alert: Alert, service: str, key: str) -> bool:
        source = source_of(key)
        outbox = source.name if service == "first" else "first"
        if alert.subject not in (
            "",
            "instance publisher",
            f"source {outbox}",
            f"group {service}",
            f"instance {service}",
        ):
            return False

        # One key's retries can be minutes apart. A whole source's stall must not hide behind an earlier fault's alert.
        last_move = max(self.flows[service][other].moved_at for other in source.key_names())
        is_one_key = time.monotonic() - last_move < HEALTHY_SECONDS
        return alert.has_short_ranges or (alert.name == "ConsumerTriesAgain" and is_one_key)

    def _complaints(self, target: Heads) -> Iterator[str]:
        # Each of the writers' keys must have had an event. A provider's key has none until its fault runs.
        minimum = dict.fromkeys(self.system.plan.key_names(), 1)
        behind = [
            f"{key} is at event {flow.head} of {target[key]} in {service}"
            for service, flows in self.flows.items()
            for key, flow in flows.items()
            if flow.head < max(target[key], minimum.get(key, 0))
        ]
        alerts = sorted(f"{alert.name} ({alert.subject})" for alert in self.alerts if alert.has_short_ranges)
        if behind:
            yield f"Progress: {behind[0]}, and {len(behind) - 1} others are behind"
        elif alerts:
            yield f"Honesty: every key has caught up, but these alerts' conditions hold: {', '.join(alerts)}"

        for name, level in self.levels().items():
            if level > self._baseline.get(name, level) + ALLOWANCES[name]:
                yield f"Bounds: {level:.0f} {name}, up from {self._baseline[name]:.0f}"

    def _fail(self, complaint: str) -> None:
        rule = complaint.partition(":")[0]
        if rule not in self._broken_rules:
            self._broken_rules.add(rule)
            self.system.supervisor.report(complaint)
