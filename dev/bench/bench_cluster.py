"""Compares relays on replicating brokers behind delayed links. docs/outbox/performance.md has the method."""

import os
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from time import monotonic

import psycopg
from distance import KAFKA_USER, NEAR_MS, POSTGRES_PORT, DistantCluster, start_link
from process_cpu import cpu_seconds, listener_of
from relays import BREW_MODES, PEERS, Relay, Route
from workload import Topics, Workload

from harness.credentials import Credentials
from harness.installation import PROGRAMS, empty_folder, peak_mb
from harness.processes import Process, Supervisor

# Debezium's compiler needs this much, and every relay gets the same.
FIRST_WARMUP_DRAINS = 3
FIRST_WARMUP_SECONDS = 15
WARMUP_SECONDS = 5
# A checkpoint or a vacuum would disturb the turn of another relay, and a suspended Debezium answers no keepalive.
POSTGRES_SETTINGS = {
    "max_wal_size": "16GB",
    "checkpoint_timeout": "1h",
    "autovacuum": "off",
    "wal_sender_timeout": "0",
}

Figures = dict[str, float]


@dataclass
class Place:
    listener: str
    relays: list[str]
    topics: Topics
    rate: int = 300
    backlog: int = 200_000


MAIN_MODES = ["polling", "connector"]
PLACES = {
    # The brokers' compiler takes a fifth of the CPU time during their first minutes.
    "warm-up": Place("FAR", ["polling"], Topics(1, 48)),
    "near": Place("NEAR", ["exactly-once", *MAIN_MODES, *PEERS], Topics(1, 48)),
    "far": Place("FAR", ["exactly-once", *MAIN_MODES, *PEERS], Topics(1, 48)),
    "loopback": Place("INTERNAL", [*MAIN_MODES, *PEERS], Topics(1, 6, replicas=1)),
    "far-tls": Place("CLIENT", [*MAIN_MODES, *PEERS], Topics(1, 480), backlog=100_000),
    "many-topics": Place("NEAR", ["polling", "one-client", *PEERS], Topics(100, 24), rate=100, backlog=0),
}


def parse_options() -> Namespace:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("logs", type=empty_folder)
    parser.add_argument("--places", nargs="+", choices=PLACES, default=list(PLACES))
    parser.add_argument("--relays", nargs="+", choices=BREW_MODES + PEERS, default=[])
    parser.add_argument("--partitions", nargs="+", type=int, help="run each place with each of these counts")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--events", type=int, help="the size of a backlog; 0 leaves out the drains")
    parser.add_argument("--seconds", type=int, default=8, help="how long a turn measures latency")
    parser.add_argument(
        "--after-backlog",
        type=int,
        metavar="SECONDS",
        help="measure latency and memory again, after the load has continued for this long behind the drain",
    )
    parser.add_argument(
        "--previous", type=Path, help="a folder with another outbox-publisher, which also takes turns"
    )

    options = parser.parse_args()
    if "DATABASE_URL" in os.environ:
        parser.error("unset DATABASE_URL: this benchmark changes its server's settings")
    return options


@dataclass
class Turns:
    """Runs the relays of one place."""

    workload: Workload
    servers: dict[str, int]
    rate: int
    backlog: int
    options: Namespace

    def warm_up(self, relay: Relay) -> Figures:
        """Returns the figures of the new process's first drain."""
        with relay.running() as process:
            self.workload.latencies(relay, 1, 1)
            before = {"MB before": peak_mb(process)}
            drains = [self._drain(relay, process) for _ in range(FIRST_WARMUP_DRAINS if self.backlog else 0)]
            self.workload.latencies(relay, self.rate, FIRST_WARMUP_SECONDS)
        return before | drains[0] if drains else {}

    def take(self, relay: Relay) -> Figures:
        relay.sql("vacuum analyze outbox")
        with relay.running() as process:
            # A WAL reader first has to pass the other relays' turns.
            self.workload.latencies(relay, 1, 1)
            self.workload.latencies(relay, self.rate, WARMUP_SECONDS)

            figures = self._steady_load(relay, process)
            if self.backlog:
                figures |= self._drain(relay, process)
            if self.options.after_backlog:
                self.workload.latencies(relay, self.rate, self.options.after_backlog)
                after = self._steady_load(relay, process)
                figures |= {f"{unit} after": after[unit] for unit in ("median ms", "steady MB")}
            return figures

    def _steady_load(self, relay: Relay, process: Process) -> Figures:
        pids = self.servers | {"relay": process.child.pid}
        reset_peak(process)
        before = cpu_seconds(pids)
        started = monotonic()
        # The reader connects during the first second.
        latencies = self.workload.latencies(relay, self.rate, 1 + self.options.seconds)[self.rate :]
        elapsed = monotonic() - started

        cores = {name: (now - before[name]) / elapsed for name, now in cpu_seconds(pids).items()}
        return {
            "median ms": median(latencies),
            "p99 ms": quantiles(latencies, n=100)[-1],
            "relay CPU %": 100 * cores["relay"],
            "all CPU %": 100 * sum(cores.values()),
            "steady MB": peak_mb(process),
        }

    def _drain(self, relay: Relay, process: Process) -> Figures:
        drained = self.workload.drain(relay, self.backlog, self.servers | {"relay": process.child.pid})
        return {
            "drain/s": self.backlog / drained.seconds,
            "all CPU s/million": 1e6 * drained.cpu_seconds / self.backlog,
            "peak MB": peak_mb(process),
            "threads": len(os.listdir(f"/proc/{process.child.pid}/task")),
        }


def reset_peak(process: Process) -> None:
    Path(f"/proc/{process.child.pid}/clear_refs").write_text("5")


def selected_places(options: Namespace) -> dict[str, Place]:
    places = {}
    for name in options.places:
        place = PLACES[name]
        if name == "warm-up" or not options.partitions:
            places[name] = place
            continue
        for count in options.partitions:
            places[f"{name}-{count}"] = replace(place, topics=replace(place.topics, partitions=count))
    return places


def compare_at(name: str, place: Place, cluster: DistantCluster, options: Namespace) -> None:
    workload = Workload(cluster.addresses["INTERNAL"], name, place.topics)
    workload.create_topics()
    cluster.supervisor.wait_for("the topics' leaders", workload.has_leaders)

    is_loopback = place.listener == "INTERNAL"
    port = POSTGRES_PORT if is_loopback else start_link(cluster.supervisor, POSTGRES_PORT, NEAR_MS)
    login = cluster.login(KAFKA_USER) if place.listener == "CLIENT" else {}
    route = Route(cluster.addresses[place.listener], port, login, place.topics.count * place.topics.partitions)
    servers = {broker.process.name: broker.process.child.pid for broker in cluster.brokers}
    servers["postgres"] = listener_of(POSTGRES_PORT)
    backlog = place.backlog if options.events is None else options.events
    turns = Turns(workload, servers, place.rate, backlog, options)

    rounds: dict[str, list[Figures]] = defaultdict(list)
    with ExitStack() as stack:
        relays = {}
        for kind in place.relays if name == "warm-up" else options.relays or place.relays:
            versions = {kind: PROGRAMS}
            if options.previous and name != "warm-up" and kind not in ("one-client", *PEERS):
                versions[f"previous-{kind}"] = options.previous.resolve()
            for label, programs in versions.items():
                relays[label] = stack.enter_context(Relay(options.logs / name / label, kind, route, programs))

        for label, relay in relays.items():
            if first_drain := turns.warm_up(relay):
                print_figures(f"{name}, {label}, first drain", first_drain)
        for number in range(options.rounds):
            for label in reversed(relays) if number % 2 == 0 else relays:
                rounds[label].append(turns.take(relays[label]))
                print_figures(f"{name}, {label}", rounds[label][-1])

    workload.delete_topics()
    print_summary(name, rounds)


def print_figures(title: str, figures: Figures) -> None:
    print(f"{title}:", ", ".join(f"{value:.1f} {unit}" for unit, value in figures.items()))


def print_summary(place: str, rounds: dict[str, list[Figures]]) -> None:
    for label, turns in rounds.items():
        print(f"\n{place}, {label}")
        for unit in turns[0]:
            values = [turn[unit] for turn in turns]
            print(f"  {unit:<18} {median(values):>9.1f}  ({min(values):.1f} to {max(values):.1f})")


def main() -> None:
    options = parse_options()
    with psycopg.connect(os.environ["BREW_TEST_POSTGRES"], autocommit=True) as server:
        for name, value in POSTGRES_SETTINGS.items():
            server.execute(f"alter system set {name} = '{value}'")
        server.execute("select pg_reload_conf()")

    jars = Path(os.environ.get("BREW_STATE", ".brew"), "kafka-4.1.0").resolve()
    with TemporaryDirectory() as folder, closing(Supervisor(options.logs)) as supervisor:
        cluster = DistantCluster(supervisor, Credentials(Path(folder, "credentials")))
        cluster.start(jars, Path(folder))
        for name, place in selected_places(options).items():
            compare_at(name, place, cluster, options)
        supervisor.restart_exited()
        assert not supervisor.problems, supervisor.problems


main()
