"""The soak's command line."""

import argparse
import os
import random
import re
from dataclasses import dataclass
from pathlib import Path

from faults import FAULTS
from harness.deployment import PROGRAMS


@dataclass
class Options:
    duration: int
    seed: int
    rate: int
    bug: str | None
    faults: list[str]
    min_faults: int
    programs: Path
    postgres_bin: Path
    kafka_jars: Path
    logs: Path


def parse_options() -> Options:
    parser = argparse.ArgumentParser(description="Run the shop under load and faults (dev/soak/README.md).")
    add_shared_options(parser)
    add = parser.add_argument
    add("--rate", type=int, default=5, help="orders per second (default: %(default)s)")
    add("--bug", default=os.environ.get("BREW_SEEDED_BUG"), help="a seeded bug (default: $BREW_SEEDED_BUG)")
    add(
        "--faults", nargs="+", choices=FAULTS, default=list(FAULTS), metavar="KIND", help="any of %(choices)s"
    )
    add("--min-faults", type=int, default=0, help="fail unless each kind is confirmed this often")
    options = Options(**vars(parser.parse_args()))

    if options.rate < 1 or options.seed < 0:
        parser.error("--rate must be positive, and --seed must not be negative")
    programs = [options.programs / name for name in PROGRAMS]
    for path in [*programs, options.postgres_bin / "postgres", options.kafka_jars]:
        if not path.exists():
            parser.error(f"{path} does not exist")
    return options


def add_shared_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--duration", type=_seconds, default="10m", help="such as 90s or 1h (default: %(default)s)")
    add("--seed", type=int, default=random.getrandbits(32), help="repeats a schedule (default: random)")
    add("--programs", type=_absolute, required=True, help="folder with brew and the services")
    add("--postgres-bin", type=_absolute, required=True, help="bin folder of Postgres 17 or later")
    add("--kafka-jars", type=_absolute, required=True, help="folder with Kafka's jars")
    add("--logs", type=_absolute, default="target/soak/logs", help="gets one subfolder for each run")


def _absolute(text: str) -> Path:
    return Path(text).resolve()


def _seconds(text: str) -> int:
    match = re.fullmatch(r"([1-9]\d*)([smh])", text)
    if not match:
        raise argparse.ArgumentTypeError("use a positive number followed by s, m or h")
    return int(match[1]) * {"s": 1, "m": 60, "h": 3600}[match[2]]
