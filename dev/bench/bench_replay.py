"""Compares a replay's preparation with delivering the same events in batches, and its memory with a tenth of the size.

The events, the handler and the receiver are those of bench_batches.py.
"""

from argparse import ArgumentParser
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic, sleep

from bench_batches import Case, application, filled_topic, observe, spread, start_consuming

from harness.application import Application
from harness.installation import empty_folder, peak_mb

SINCE = f"{datetime.now(UTC):%FT%TZ}"
SAMPLE_SECONDS = 0.02


@dataclass
class Replay:
    seconds: float
    peak_mb: float
    first_delivery_seconds: float
    delivery_seconds: float


def prepare(app: Application) -> tuple[float, float]:
    """Returns the command's seconds, from its start to its exit, and its peak memory in MB."""
    started = monotonic()
    command = app.start(f"brew inbox replay --of {app.name} --since {SINCE} --follow-ups skip --why benchmark")

    # getrusage would include this process's own peak, which a child inherits.
    peak = 0.0
    while command.child.poll() is None:
        # A process that has just exited reports no memory.
        with suppress(IndexError, OSError):
            peak = peak_mb(command)
        sleep(SAMPLE_SECONDS)

    assert command.child.returncode == 0, command.log_file.read_text()
    return monotonic() - started, peak


def measure(logs: Path, events: int) -> Replay:
    topic = filled_topic(logs, events, False)
    with application(logs) as app:
        first = Case(f"{events} events, first delivery", "all", events=events)
        processes = start_consuming(app, first, topic)
        first_rate = observe(app, first, processes).rate
        app.await_offsets(events)
        processes["receiver"].stop()

        seconds, peak = prepare(app)
        print(f"  {f'{events} events, preparation':34} {events / seconds:6.0f}/s {peak:3.0f} MB in {seconds:.1f} s")

        app.sql("truncate ratings_seen restart identity")
        app.run(f"brew inbox resume --of {app.name}")
        processes["receiver"].start()
        rate = observe(app, Case(f"{events} events, replayed", "all", events=events), processes).rate
    return Replay(seconds, peak, events / first_rate, events / rate)


def report(events: int, small: list[Replay], large: list[Replay]) -> None:
    print("\nmedians and ranges of the rounds")
    for size, rounds in ((events // 10, small), (events, large)):
        seconds = spread([each.seconds for each in rounds], 1)
        print(f"{size} events: prepared in {seconds} s, peak memory {spread([each.peak_mb for each in rounds], 0)} MB")
        print(f"  {spread([each.seconds / each.delivery_seconds for each in rounds])} times the replayed delivery")
        print(f"  {spread([each.seconds / each.first_delivery_seconds for each in rounds])} times the first delivery")

    growth = [big.peak_mb / tenth.peak_mb for big, tenth in zip(large, small, strict=True)]
    print(f"{spread(growth)} times the memory for ten times the events")


def main() -> None:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("logs", help="the folder for the logs, which is emptied first")
    parser.add_argument("--events", type=int, default=1_000_000, help="default: a million")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.events < 10:
        parser.error("--rounds must be at least 1, and --events at least 10")

    logs = empty_folder(arguments.logs)
    small, large = [], []
    for number in range(arguments.rounds):
        print(f"round {number + 1}")
        small.append(measure(logs, arguments.events // 10))
        large.append(measure(logs, arguments.events))
    report(arguments.events, small, large)


if __name__ == "__main__":
    main()
