"""Records a command line for every command, flag and enumerated value in the binaries' help.

Usage: record_commands.py BINARIES FIXTURES
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from shop import GATEWAY, INVENTORY, ORDERS, PAYMENTS, PUBLISHER, RECEIVER, run

# The manual shows this flag, but the help does not list it.
UNLISTED = ["brew migrate --url postgres://127.0.0.1/shop"]
# Values for arguments that have no default. The lines are only ever parsed, never executed.
SAMPLES = {
    "[CONSUMER[:TOPIC,...]=]URL": "billing:ratings=http://127.0.0.1:8000/events",
    "AT": "0:1",
    "BACKLOG": "2000",
    "BATCH_SIZE": "100",
    "CONFIG": "settings.toml",
    "ID": "1",
    "IDS": "1",
    "LIMIT": "10",
    "LINES": "latte=2",
    "MS": "10",
    "N": "10",
    "OF": "inventory-service",
    "ORDER_ID": "order-1",
    "ORDER_SERVICE": "http://127.0.0.1:50051",
    "OUTBOX_ID": "1",
    "PAGE": "http://127.0.0.1:16686",
    "PARTITIONS": "6",
    "QUANTITY": "1",
    "REPLICATION": "1",
    "RESTOCK": "10",
    "SEED": "1",
    "SINCE": "2h",
    "SKU": "latte",
    "STORED_ORDERS": "10",
    "TIME": "2026-03-01T12:00:00Z",
    "TOPIC": "brew.orders.v1.inventory-service.dlq",
    "UNTIL": "1h",
    "URL": "postgres://127.0.0.1/shop",
}


def entries(help_text: str, heading: str) -> list[str]:
    """Returns the entries under a heading of clap's short help, each joined into one line."""
    section = "".join(re.findall(rf"^{heading}.*:\n((?: .*\n)+)", help_text, re.MULTILINE))
    return re.sub(r"\n {8,}", " ", section).strip().split("\n") if section else []


def values(name: str, entry: str) -> list[str]:
    if possible := re.search(r"\[possible values: (.+?)\]", entry):
        return possible[1].split(", ")
    if default := re.search(r'\[default: ([^"\]]+)\]', entry):
        return [default[1]]
    return [SAMPLES.get(name, "example")]


def command_lines(binaries: Path, words: list[str]) -> Iterator[str]:
    help_text = run(binaries / words[0], *words[1:], "-h")
    command = " ".join(words)
    yield command
    # Such a command passes its options on to outbox-publisher, whose own help lists them.
    if "[OPTIONS]..." in help_text:
        return

    prefix = command
    for entry in entries(help_text, "Arguments"):
        name = entry.split()[0].strip("<>[].")
        # An argument after `--` would swallow the `--help` that keeps the command from running.
        if f"-- <{name}>" not in help_text:
            choices = values(name, entry)
            yield from (f"{prefix} {value}" for value in choices)
            prefix += f" {choices[0]}"
    for entry in entries(help_text, "Options"):
        option = re.match(r"\s*(?:(-\w), )?(--[\w-]+)(?: <([^>]+)>)?", entry)
        if option is None:
            raise ValueError(f"cannot parse an option of {command}: {entry}")
        short, long, name = option.groups()
        if long != "--help":
            suffixes = [f" {value}" for value in values(name, entry)] if name else [""]
            yield from (f"{command} {flag}{suffix}" for flag in (short, long) if flag for suffix in suffixes)
    for entry in entries(help_text, "Commands"):
        if (name := entry.split()[0]) != "help":
            yield from command_lines(binaries, [*words, name])


def main(binaries: Path, fixtures: Path) -> None:
    programs = ["brew", ORDERS, INVENTORY, PAYMENTS, GATEWAY, PUBLISHER, RECEIVER]
    lines = [line for program in programs for line in command_lines(binaries, [program])] + UNLISTED

    for line in lines:
        program, *arguments = line.split()
        run(binaries / program, *arguments, "--help")
    (fixtures / "commands.txt").write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
