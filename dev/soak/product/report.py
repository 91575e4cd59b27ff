"""Shows what a run has covered."""

from collections import Counter
from collections.abc import Iterator
from itertools import combinations

from matplotlib.figure import Figure

from .episodes import KINDS, Runner
from .plan import SERVICES

# Brew's log messages only measure coverage. The judge does not read them.
RARE_STATES = {
    "a silent connection was closed": "no longer responds",
    "a row was marked twice": "had already been marked",
    "an outbox's sequence went back": "was set back",
    "a row appeared below the watermark": "requeued pending rows",
    "an outbox row was parked": "row parked",
    "one partition refused writes": "is not accepting writes",
    "CDC went from its table to its stream": "now streaming from the WAL",
    "Postgres invalidated a CDC slot": "slot is lost",
    "CDC sent a row from the table": "has not delivered a pending row",
    "a connector found a gap": "outbox accept-gap",
    "a receiver found a gap": "; see `brewctl inbox status`",
    "a receiver noticed its freeze": "did not run for a second",
    "a receiver returned to its stored offsets": "retrying from its stored offsets",
    "a restore came between a proof and its offset": "has lost applied events or offsets",
    "a restore undid a cut": "has published with more partitions",
    "a batch failed": "failed to deliver a batch",
    "an answer had no proof": "the id is not in the inbox",
    "a dead letter could not be written": "failed to write a dead letter",
    "a Kafka consumer had a fatal error": "fatal Kafka consumer error",
}
EFFECTS_PER_SECOND = "select date_part('epoch', at)::bigint, count(*) from effects group by 1"


def coverage(runner: Runner) -> Iterator[str]:
    periods = runner.periods
    kinds = Counter(period.kind for period in periods)
    pairs = {
        frozenset([one.kind, other.kind])
        for one, other in combinations(periods, 2)
        if one.started < other.ended and other.started < one.ended
    }
    yield f"Actions: {len(periods)}, with {len(pairs)} different overlapping pairs"
    yield from (f"  {kind}: {kinds[kind]}" for kind in KINDS)

    logs = "".join(replica.process.log_file.read_text() for replica in runner.system.replicas.values())
    yield "Rare states, by their log lines:"
    yield from (f"  {state}: {logs.count(message)}" for state, message in RARE_STATES.items())

    yield "Alerts whose conditions began to hold:"
    yield from (f"  {name}: {times}" for name, times in sorted(runner.judge.raised_alerts.items()))
    yield f"Events through both services: {runner.system.sql('second', 'select count(*) from effects')[0][0]}"
    yield f"Longest stall of a key: {runner.judge.longest_stall:.0f} s"
    yield "Last levels: " + ", ".join(f"{level:.0f} {name}" for name, level in runner.judge.levels().items())


def plot(runner: Runner, started: float, ended: float) -> None:
    figure = Figure(figsize=(14, 8), layout="constrained")
    rates = figure.add_subplot(2, 1, 1, ylabel="effects per second")
    actions = figure.add_subplot(2, 1, 2, xlabel="seconds", sharex=rates)

    for service in SERVICES:
        counts: dict[int, int] = dict(runner.system.sql(service, EFFECTS_PER_SECOND))
        rates.plot([counts.get(second, 0) for second in range(int(started), int(ended))], label=service)
    rates.legend()
    for period in runner.periods:
        actions.barh(
            period.kind, max(period.ended - period.started, 1), left=period.started - started, color="grey"
        )
    figure.savefig(runner.system.supervisor.logs / "throughput.png")
