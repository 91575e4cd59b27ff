"""Records a watched consumer that has skipped two events. The checker has found only the first.

Usage: record_watch.py BINARIES LOG_FOLDER FIXTURES
"""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import TopicPartition

from record_outboxes import Outbox
from record_receiver import append, describe_group
from record_shop import (
    describe_fields,
    dump_database,
    end_offsets,
    kafka_client,
    read_records,
    store_json_fields,
    write_fixture,
)
from shop import Shop, wait_until

CONSUMER = "compat-kettles"


def skip(outbox: Outbox, key: str) -> None:
    """Publishes an event, and commits the group's offsets after it."""
    append(outbox, key, 1)
    outbox.drain()

    ends = enumerate(end_offsets(outbox.shop.brokers, outbox.topic))
    with kafka_client(outbox.shop.brokers, CONSUMER) as client:
        client.commit(offsets=[TopicPartition(outbox.topic, *end) for end in ends], asynchronous=False)


def check_until_missing(outbox: Outbox) -> None:
    command = [str(outbox.binaries / "brew"), "console", "--development", "--listen=127.0.0.1:0"]
    is_checked = "select exists (table inbox_missing) and (select sum(next_offset) from inbox_cursors) = 2"
    with subprocess.Popen(command, env=outbox.env) as console:
        try:
            wait_until("the missing event", lambda: outbox.sql(is_checked) == "t")
        finally:
            console.terminate()


def status_fields(outbox: Outbox) -> dict[str, str]:
    """`brewctl status` exits with 1, because it has findings."""
    command = [str(outbox.binaries / "brew"), "status", "--json"]
    return describe_fields(subprocess.run(command, env=outbox.env, capture_output=True, text=True, check=False).stdout)


def main(binaries: Path, logs: Path, fixtures: Path) -> None:
    with ExitStack() as cleanup:
        shop = Shop(cleanup, logs)
        outbox = Outbox(shop, binaries, fixtures.name, "watch")
        outbox.migrate("--inbox")
        ignored = "--ignore-type noise --ignore-topic chatter"
        outbox.run("brew", f"inbox watch --of {CONSUMER} --topic {outbox.topic} --delay 1s {ignored}")

        append(outbox, "cup-1", 1)
        outbox.sql(f"select inbox_accept('{CONSUMER}', event_id::text) from outbox")
        skip(outbox, "cup-2")
        check_until_missing(outbox)
        skip(outbox, "cup-3")

        records = [
            *read_records(shop.brokers, outbox.topic, [CONSUMER]),
            *read_records(shop.brokers, f"{outbox.topic}.{CONSUMER}.dlq", []),
        ]
        folder = fixtures / "watch"
        write_fixture(folder / "inbox.sql", dump_database(outbox.url))
        write_fixture(folder / "records.jsonl", "".join(json.dumps(record) + "\n" for record in records))
        write_fixture(folder / "group.json", json.dumps(describe_group(shop.brokers, CONSUMER, outbox.topic)) + "\n")
        outputs = outbox.json_fields(f"dlq list --of {CONSUMER}", f"inbox status --of {CONSUMER}")
        store_json_fields(fixtures, {"watch": outputs | {"status": status_fields(outbox)}})


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
