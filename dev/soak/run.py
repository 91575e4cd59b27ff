"""Runs the soak test. dev/soak/README.md describes it."""

import shutil
import sys
import time
from contextlib import closing
from itertools import chain
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import report
from faults import FAULTS, schedule
from harness.credentials import Credentials
from harness.deployment import PROGRAMS, Shop, wait_for_recovery
from harness.kafka_cluster import KafkaCluster
from harness.postgres_cluster import PostgresCluster
from harness.processes import Process, SoakError, Supervisor, log
from lifecycle import begin_run, end_run
from options import Options, parse_options
from report import History

CANCEL_PERCENT = 10
# The most that one Restock call accepts.
RESTOCK_UNITS = 1_000_000
SETTLE_SECONDS = 10
# The load has to outlast the last fault. The harness then stops it.
EXTRA_LOAD_SECONDS = 1800


def main() -> int:
    options = parse_options()
    logs = begin_run(options.logs, options.seed)

    lines = [f"Seed {options.seed}, {options.rate} orders/s, seeded bug: {options.bug or 'none'}"]
    with TemporaryDirectory(prefix="brew-soak-") as folder, closing(Supervisor(logs)) as supervisor:
        try:
            shop = deploy(supervisor, Path(folder), options)
            history = soak(shop, options)
            log("verifying")
            lines += chain(report.faults(history), report.invariants(shop, history))
            lines += chain(report.orders(shop, history), report.duplicates(shop.kafka))
            if denied := shop.kafka.denied_requests():
                supervisor.report(f"the ACLs denied {len(denied)} requests, such as: {denied[0]}")
            for replica in shop.services + shop.publishers:
                supervisor.stop_gracefully(replica.process)
        except SoakError as error:
            supervisor.report(str(error))

    return end_run(supervisor, lines)


def deploy(supervisor: Supervisor, folder: Path, options: Options) -> Shop:
    # Postgres may run as another user.
    folder.chmod(0o711)
    # A build during the run must not change the programs under test.
    for program in PROGRAMS:
        shutil.copy(options.programs / program, folder)
    credentials = Credentials(folder / "credentials")
    log("starting Postgres")
    postgres = PostgresCluster(supervisor, credentials, options.postgres_bin)
    postgres.start(folder / "postgres")
    kafka = KafkaCluster(supervisor, credentials, size=3)
    shop = Shop(supervisor, credentials, postgres, kafka, folder, options.bug)
    shop.create_databases()
    log("starting Kafka")
    kafka.start(options.kafka_jars, folder)
    log("starting the shop")
    shop.start()
    return shop


def soak(shop: Shop, options: Options) -> History:
    supervisor = shop.supervisor
    journal = supervisor.logs / "acknowledged.jsonl"
    storm = start_load(shop, options, journal)
    history = History(journal)
    try:
        inject_faults(shop, options, history)
    except SoakError as error:
        # The final check still runs, because it often shows the cause.
        supervisor.report(str(error))
    history.ended = time.time()
    supervisor.stop_gracefully(storm)
    # After a long run, one pass of `brew verify` can use up its --wait. The last orders should finish first.
    supervisor.sleep(SETTLE_SECONDS)
    for kind in options.faults:
        if history.confirmed[kind] < options.min_faults:
            supervisor.report(f"{kind} was confirmed only {history.confirmed[kind]} times")
    return history


def start_load(shop: Shop, options: Options, journal: Path) -> Process:
    seconds = options.duration + EXTRA_LOAD_SECONDS
    for (sku,) in shop.postgres.query("select sku from stock", database="inventory_service"):
        for _ in range(0, options.rate * seconds, RESTOCK_UNITS):
            shop.supervisor.run("restock", shop.brew("stock", "add", sku, str(RESTOCK_UNITS)))
    command = shop.brew(
        "storm",
        f"--order-service={shop.url('order-service')}",
        f"--rate={options.rate}",
        f"--duration={seconds}s",
        f"--cancel={CANCEL_PERCENT}",
        f"--seed={options.seed}",
        f"--journal={journal}",
    )
    storm = shop.supervisor.start("storm", command)
    storm.restarts_left = 0
    shop.supervisor.wait_for("the first order", lambda: journal.exists() and journal.stat().st_size)
    return storm


def inject_faults(shop: Shop, options: Options, history: History) -> None:
    deadline = time.monotonic() + options.duration
    random = Random(options.seed)
    kinds = schedule(random, options.faults)
    wait_for_recovery(shop)
    while time.monotonic() < deadline:
        kind = next(kinds)
        log(kind)
        history.attempted[kind] += 1
        outcome = FAULTS[kind](shop, random)
        history.confirmed[kind] += outcome.confirmed
        log(f"  {'confirmed' if outcome.confirmed else 'NOT confirmed'}: {outcome.detail}")
        wait_for_recovery(shop)


if __name__ == "__main__":
    sys.exit(main())
