"""Upgrades a running shop one process at a time, then rolls it back, while orders keep arriving.

Usage: rolling.py BASELINE_BINARIES CURRENT_BINARIES LOG_FOLDER
"""

import json
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from shop import GATEWAY, INVENTORY, ORDERS, PAYMENTS, PUBLISHER, Process, Shop, run, wait_until

# The order of replacement. Halfway through, each of Brew's services has one old and one new replica.
PROCESSES = [GATEWAY] + [PUBLISHER, INVENTORY, PAYMENTS, ORDERS] * 2
ORDER_INTERVAL_SECONDS = 0.2
ORDERS_PER_STEP = 10
REFUSE_CONFIRMATIONS = """
    create function refuse() returns trigger language plpgsql as $$ begin raise 'no milk'; end $$;
    create trigger refuse before update on reservations
       for each row when (new.status = 'committed') execute function refuse()"""


class Rollout:
    def __init__(self, shop: Shop, baseline: Path) -> None:
        self.shop = shop
        self.baseline = baseline
        self.processes = [shop.start(baseline, name) for name in PROCESSES]
        # Held during client calls, so a replica leaves the rotation between two calls, as in a load balancer.
        self.routing = threading.Lock()
        self.accepted: list[str] = []
        self.completed = 0
        self.stop_load = threading.Event()

    def order_services(self) -> list[Process]:
        return [process for process in self.processes if process.name == ORDERS]

    def call(self, replica: Process, arguments: str) -> str:
        """Clients are not upgraded: every call comes from the baseline's `brew`."""
        return self.shop.brew(self.baseline, arguments, BREW_ORDER_SERVICE=f"http://{replica.address}")

    def place_orders(self) -> None:
        """Sends each request to both replicas. Whatever their versions, they must return the same order."""
        while not self.stop_load.wait(ORDER_INTERVAL_SECONDS):
            number = len(self.accepted)
            request = (
                f"order place latte=2 croissant --customer c{number % 5} --key compatibility-key-{number}"
            )
            with self.routing:
                replicas = self.order_services()
                if number % 2:
                    replicas.reverse()
                first, retry = (self.call(replica, request).strip() for replica in replicas)
            if first != retry:
                raise RuntimeError(f"request {number} created {first}, but its retry returned {retry}")
            if first in self.accepted:
                raise RuntimeError(f"request {number} returned {first}, which belongs to another request")
            self.accepted.append(first)

    def advance_completed(self) -> int:
        """Counts the accepted orders up to the first unfinished one. Fails if one was cancelled."""
        for order_id in self.accepted[self.completed :]:
            order = json.loads(self.call(self.order_services()[0], f"order get {order_id} --json"))
            if order["status"] == "cancelled":
                raise RuntimeError(f"{order_id} was cancelled: {order['cancel_reason']}")
            if order["status"] != "completed":
                break
            self.completed += 1
        return self.completed

    def require_progress(self, step: str, load: Future[None]) -> None:
        """Waits until the present mix of versions has accepted and completed new orders."""
        target = len(self.accepted) + ORDERS_PER_STEP

        def reached() -> bool:
            if load.done():
                load.result()
            for process in self.processes:
                process.require_running()
            return self.advance_completed() >= target

        wait_until(f"orders complete after '{step}'", reached)
        print(f"{step}: {self.completed} orders completed", flush=True)

    def deploy(self, label: str, binaries: Path, load: Future[None]) -> None:
        # A rollback runs the baseline's `migrate` too, which must accept the newer schema.
        self.shop.migrate(binaries)
        self.require_progress(f"{label}, migrated", load)
        for index, old in enumerate(self.processes):
            if old.name == GATEWAY:
                # The provider has a fixed address, so its old process has to stop first.
                old.stop()
                self.processes[index] = self.shop.start(binaries, old.name)
            else:
                new = self.shop.start(binaries, old.name)
                with self.routing:
                    self.processes[index] = new
                old.stop()
            self.require_progress(f"{label}, replaced {old.name}", load)

    def roll_back_beside_waiting_events(self, load: Future[None]) -> None:
        """The baseline must find the events that waited in the memory of inventory-service."""

        def query(sql: str) -> str:
            return run("psql", "-qXtA", self.shop.database_url(INVENTORY), "-c", sql)

        query(REFUSE_CONFIRMATIONS)
        reserved = "select count(*) from reservations where status = 'reserved'"
        wait_until("reservations behind waiting events", lambda: int(query(reserved)) >= 30)

        replicas = [index for index, process in enumerate(self.processes) if process.name == INVENTORY]
        for index in replicas:
            self.processes[index].stop()
        query("drop function refuse cascade")
        for index in replicas:
            self.processes[index] = self.shop.start(self.baseline, INVENTORY)
        self.require_progress("rollback beside waiting events", load)


def main(baseline: Path, current: Path, logs: Path) -> None:
    print(f"Service logs are in {logs}", flush=True)
    with ExitStack() as cleanup, ThreadPoolExecutor() as pool:
        shop = Shop(cleanup, logs)
        shop.migrate(baseline)
        rollout = Rollout(shop, baseline)
        load = pool.submit(rollout.place_orders)
        try:
            rollout.require_progress("baseline", load)
            rollout.deploy("upgrade", current, load)
            rollout.roll_back_beside_waiting_events(load)
            rollout.deploy("rollback", baseline, load)
        finally:
            rollout.stop_load.set()
        load.result()

        accepted = len(rollout.accepted)
        wait_until("every order completes", lambda: rollout.advance_completed() == accepted)
        stored = int(shop.brew(baseline, "lab db-count"))
        if stored != accepted:
            raise RuntimeError(f"{accepted} orders were accepted, but {stored} are stored")
        if dead_letters := json.loads(shop.brew(current, "dlq list --json")):
            raise RuntimeError(f"the rollout left dead letters: {dead_letters}")
        shop.brew(baseline, "verify --wait 60s")
        print(shop.brew(current, "verify --wait 60s"), end="")
        for process in rollout.processes:
            process.stop()
        print(f"rolling: all {accepted} accepted orders completed")


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
