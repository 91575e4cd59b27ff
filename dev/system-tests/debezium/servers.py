"""The Kafka broker and the Connect worker that all cells share, and a small Postgres server."""

import os
import pwd
import signal
from dataclasses import dataclass
from pathlib import Path

import psycopg

from harness.credentials import Credentials
from harness.installation import page, until
from harness.kafka_cluster import JVM_FLAGS, KafkaCluster
from harness.network import HOST, free_port
from harness.processes import Command, Supervisor

WORKER_FILE = Path(__file__).resolve().parents[3] / "deploy/debezium/worker.properties"
WORKER_OVERRIDES = """
    offset.flush.interval.ms=1000
    plugin.discovery=service_load
    producer.compression.type=none
"""
# This quota applies to each client id. Only the backlog of `limited-wal` reaches it.
PRODUCER_BYTES_PER_SECOND = 400_000
POSTGRES_SETTINGS = f"""
    listen_addresses = '{HOST}'
    unix_socket_directories = ''
    wal_level = logical
    fsync = off
    full_page_writes = off
    shared_buffers = 32MB
"""


@dataclass
class Addresses:
    kafka: str
    connect: str


def start_shared_servers(supervisor: Supervisor, folder: Path) -> Addresses:
    kafka_jars = Path(os.environ["KAFKA_JARS"]).resolve()
    kafka = KafkaCluster(supervisor, Credentials(folder / "credentials"), size=1)
    kafka.start(kafka_jars, folder, "auto.create.topics.enable=true")
    addresses = Addresses(kafka=f"{HOST}:{kafka.brokers[0].internal_port}", connect=f"{HOST}:{free_port()}")
    _start_connect(supervisor, folder, addresses)

    tool = ["java", *JVM_FLAGS, "-cp", f"{kafka_jars}/*", "kafka.admin.ConfigCommand"]
    quota = f"""--bootstrap-server {addresses.kafka} --alter --entity-type clients --entity-default
                --add-config producer_byte_rate={PRODUCER_BYTES_PER_SECOND}"""
    supervisor.run("quota", Command([*tool, *quota.split()]))

    supervisor.wait_for("Kafka Connect", lambda: page(addresses.connect, "/health").startswith("200"))
    return addresses


def _start_connect(supervisor: Supervisor, folder: Path, addresses: Addresses) -> None:
    file = folder / "worker.properties"
    file.write_text(WORKER_FILE.read_text() + WORKER_OVERRIDES)
    environment = {
        "KAFKA_BROKERS": addresses.kafka,
        "CONNECT_LISTENER": f"http://{addresses.connect}",
        "CONNECT_OFFSETS": str(folder / "offsets"),
    }

    jars = Path(os.environ["DEBEZIUM_JARS"]).resolve()
    java = ["java", *JVM_FLAGS, "-Xmx1G", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{jars}/*"]
    main_class = "org.apache.kafka.connect.cli.ConnectStandalone"
    supervisor.start("connect", Command([*java, main_class, file], environment))


def postgres_program(name: str) -> Path:
    """Uses the newest of Debian's installations, unless BREW_POSTGRES_BIN names a folder."""
    folder = os.environ.get("BREW_POSTGRES_BIN")
    return Path(folder or max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent, name)


class Postgres:
    """Serves one side of one cell at a time, so a restart or a WAL limit disturbs nothing else."""

    def __init__(self, supervisor: Supervisor, name: str, data: Path) -> None:
        self.port = free_port()
        self.url = f"postgres://postgres@{HOST}:{self.port}/postgres"

        # Postgres refuses to run as root.
        user = pwd.getpwnam("nobody") if os.geteuid() == 0 else None
        if user:
            os.chown(data, user.pw_uid, user.pw_gid)
        # Postgres rounds `max_slot_wal_keep_size` to whole segments.
        options = ["--wal-segsize=1", "--no-sync", "--encoding=UTF8", "--username=postgres", "--auth=trust"]
        supervisor.run("initdb", Command([postgres_program("initdb"), *options, data], user=user))
        (data / "postgresql.conf").write_text(POSTGRES_SETTINGS)

        command = Command([postgres_program("postgres"), "-D", data, "-p", str(self.port)], user=user)
        self.process = supervisor.start(name, command, signal.SIGQUIT)
        until("Postgres to start", self._accepts_connections)

    def restart(self, stop_signal: signal.Signals) -> None:
        self.process.stop(stop_signal)
        self.process.start()
        until("Postgres to restart", self._accepts_connections)

    def limit_wal(self, size: str) -> None:
        with psycopg.connect(self.url, autocommit=True) as connection:
            connection.execute(f"alter system set max_slot_wal_keep_size = '{size}'")
            connection.execute("select pg_reload_conf()")

    def _accepts_connections(self) -> bool:
        try:
            psycopg.connect(self.url).close()
        except psycopg.OperationalError:
            return False
        return True
