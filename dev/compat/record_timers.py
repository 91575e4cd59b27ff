"""Records an outbox with waiting timers, and the records that the baseline sends for those that are due.

Usage: record_timers.py BINARIES LOG_FOLDER FIXTURES
"""

import json
import sys
from contextlib import ExitStack
from pathlib import Path

from record_outboxes import Outbox
from record_shop import dump_database, store_json_fields, write_fixture
from shop import Shop


def schedule(outbox: Outbox) -> None:
    """The timers are scheduled in another order than they are due. `second` and `third` have one time."""
    target = f"'cup-1', '{outbox.topic}'"
    outbox.sql(rf"""
        select outbox_schedule('distant', '2200-01-01Z', {target}, '4');
        select outbox_schedule('second', '2020-01-02Z', {target}, '2', 'cup.cooled', '{{"tenant": "a"}}');
        select outbox_schedule_bytes('third', '2020-01-02Z', {target}, '\x0805ff00', 'application/protobuf');
        select outbox_schedule('first', '2020-01-01Z', {target}, '1')""")


def main(binaries: Path, logs: Path, fixtures: Path) -> None:
    with ExitStack() as cleanup:
        outbox = Outbox(Shop(cleanup, logs), binaries, fixtures.name, "timers")
        outbox.migrate()
        outbox.run("brew", "outbox enable-binary")
        schedule(outbox)
        write_fixture(fixtures / "outboxes/timers.sql", dump_database(outbox.url))

        waiting = outbox.json_fields("outbox status", "outbox timers")
        outbox.drain()
        fired = outbox.json_fields("outbox verify")

        records = {"progress": [], "at_dump": [], "drained": outbox.records()}
        write_fixture(fixtures / "outboxes/timers.json", json.dumps(records) + "\n")
        store_json_fields(fixtures, {"timers waiting": waiting, "timers fired": fired})


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
