"""A Postgres primary with a synchronous standby, behind one stable address."""

import os
import pwd
import shutil
import signal
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any
from urllib.parse import quote

import psycopg
from psycopg.rows import TupleRow

from harness.credentials import Credentials
from harness.network import HOST, Proxy, free_port
from harness.processes import TIMEOUT_SECONDS, Command, Process, SoakError, Supervisor

SUPERUSER = "postgres"
# Both servers use these settings. A promoted standby therefore acknowledges no commit until it has a standby.
SETTINGS = f"""
listen_addresses = '{HOST}'
unix_socket_directories = ''
max_connections = 200
ssl = on
log_line_prefix = '%m [%p] %q%u@%d '
wal_level = logical
synchronous_standby_names = 'standby'
synchronized_standby_slots = 'standby'
primary_slot_name = 'standby'
sync_replication_slots = on
hot_standby_feedback = on
"""
CLIENT_AUTHENTICATION = f"hostssl all,replication all {HOST}/32 scram-sha-256\n"


@dataclass
class Server:
    data: Path
    port: int
    process: Process


class PostgresCluster:
    def __init__(self, supervisor: Supervisor, credentials: Credentials, binaries: Path) -> None:
        self.supervisor = supervisor
        self.credentials = credentials
        self.binaries = binaries
        # Postgres refuses to run as root.
        self.user = pwd.getpwnam("nobody") if os.geteuid() == 0 else None

    def start(self, folder: Path) -> None:
        folder.mkdir()
        self._data_folders = (folder / f"postgres-{number}" for number in count(1))
        is_reachable = Command(["test", "-x", self.binaries / "postgres"], user=self.user)
        if self.supervisor.try_run("initdb", is_reachable).returncode:
            # The server's user cannot enter root's home folder.
            shutil.copytree(self.binaries.parent, folder / "install", symlinks=True)
            self.binaries = folder / "install/bin"
        self.primary = self._start_server(self._initdb(folder))
        self.proxy = Proxy(self.primary.port)
        self._create_standby_slot()
        self.build_standby()

    def url(self, role: str, database: str, server: Server | None = None) -> str:
        """Points at the stable address, unless `server` is given."""
        address = f"{HOST}:{(server or self.proxy).port}"
        tls = f"sslmode=verify-full&sslrootcert={quote(self.credentials.ca_file)}"
        return f"postgres://{role}:{self.credentials.passwords[role]}@{address}/{database}?{tls}"

    def rotating_url(self, role: str, database: str) -> str:
        """Like `url`, but names a file that contains the password."""
        url = self.url(role, database).replace(f":{self.credentials.passwords[role]}@", "@")
        return f"{url}&password_file={quote(self.credentials.password_file(role))}"

    def reload_certificates(self) -> None:
        for server in (self.primary, self.standby):
            self._copy_certificates(server.data)
            server.process.child.send_signal(signal.SIGHUP)

    def query(self, sql: str, *parameters: object, database: str = "postgres") -> list[TupleRow]:
        """Runs one statement on the primary, as the superuser."""
        with self._connect(self.primary, database) as connection:
            cursor = connection.execute(sql, parameters)
            return cursor.fetchall() if cursor.description else []

    def value(self, sql: str, *parameters: object, database: str = "postgres") -> Any:
        return self.query(sql, *parameters, database=database)[0][0]

    def timeline(self) -> int:
        return int(self.value("select left(pg_walfile_name(pg_current_wal_lsn()), 8)"), 16)

    def has_synchronized_slots(self) -> bool:
        """Whether the standby has a usable copy of every CDC slot."""
        sql = """
            select slot_name from pg_replication_slots
             where slot_type = 'logical' and not temporary and invalidation_reason is null"""
        with self._connect(self.standby) as standby:
            return set(self.query(sql)) <= set(standby.execute(sql))

    def fail_over(self) -> None:
        """Crashes the primary, promotes the standby and moves the stable address to it."""
        former, self.primary = self.primary, self.standby
        former.process.kill()
        if not self.value("select pg_promote(true, %s)", TIMEOUT_SECONDS):
            raise SoakError("the standby was not promoted")
        self._create_standby_slot()
        self.proxy.target_port = self.primary.port
        shutil.rmtree(former.data)

    def build_standby(self) -> None:
        """Uses the low-level backup API, because the downloaded binaries lack pg_basebackup."""
        data = next(self._data_folders)
        with self._connect(self.primary) as connection:
            connection.execute("select pg_backup_start('standby', fast => true)")
            shutil.copytree(self.primary.data, data, ignore=_omit_from_backup, copy_function=_copy_if_present)
            [(label,)] = connection.execute("select labelfile from pg_backup_stop(false)").fetchall()
        (data / "backup_label").write_text(label)
        (data / "standby.signal").touch()
        (data / "postgresql.auto.conf").write_text(
            f"primary_conninfo = 'host={HOST} port={self.primary.port} dbname=postgres user={SUPERUSER} "
            f"password={self.credentials.passwords[SUPERUSER]} application_name=standby "
            "sslmode=verify-full sslrootcert=ca.crt'\n"
        )
        self.standby = self._start_server(data)
        self._await_standby()

    def restart_primary(self) -> None:
        self.primary.process.start()
        self.supervisor.wait_for("the primary to recover", lambda: self._accepts_connections(self.primary))
        self._await_standby()

    def _await_standby(self) -> None:
        synchronous = (
            "select count(*) from pg_stat_replication where sync_state = 'sync' and state = 'streaming'"
        )
        self.supervisor.wait_for("a synchronous standby", lambda: self.value(synchronous))

    def _initdb(self, folder: Path) -> Path:
        data, password_file = next(self._data_folders), folder / "password"
        password_file.touch(mode=0o600)
        password_file.write_text(self.credentials.passwords[SUPERUSER])
        self._chown(folder)
        options = ["--no-sync", "--encoding=UTF8", f"--username={SUPERUSER}", f"--pwfile={password_file}"]
        self.supervisor.run("initdb", Command([self.binaries / "initdb", *options, data], user=self.user))
        (data / "postgresql.conf").write_text(SETTINGS)
        (data / "pg_hba.conf").write_text(CLIENT_AUTHENTICATION)
        self._copy_certificates(data)
        return data

    def _copy_certificates(self, data: Path) -> None:
        """An existing file keeps its owner."""
        for file in (self.credentials.ca_file, self.credentials.cert_file, self.credentials.key_file):
            shutil.copy(file, data)

    def _create_standby_slot(self) -> None:
        self.query("select pg_create_physical_replication_slot('standby', immediately_reserve => true)")

    def _start_server(self, data: Path) -> Server:
        self._chown(data)
        port = free_port()
        command = Command([self.binaries / "postgres", "-D", data, "-p", str(port)], user=self.user)
        # SIGQUIT ends all backends at once, without a checkpoint. SIGKILL would leave them running.
        server = Server(data, port, self.supervisor.start(data.name, command, signal.SIGQUIT))
        self.supervisor.wait_for(f"{data.name} to start", lambda: self._accepts_connections(server))
        return server

    def _accepts_connections(self, server: Server) -> bool:
        try:
            self._connect(server).close()
        except psycopg.OperationalError:
            return False
        return True

    def _connect(self, server: Server, database: str = "postgres") -> psycopg.Connection[TupleRow]:
        return psycopg.connect(self.url(SUPERUSER, database, server), hostaddr=HOST, autocommit=True)

    def _chown(self, folder: Path) -> None:
        if self.user:
            for path in (folder, *folder.rglob("*")):
                os.lchown(path, self.user.pw_uid, self.user.pw_gid)


def _omit_from_backup(folder: str, names: list[str]) -> list[str]:
    """The standby streams the WAL from its slot, so it needs only the timeline history from pg_wal."""
    if Path(folder).name in ("pg_wal", "pg_replslot", "pg_dynshmem", "pg_notify", "pg_subtrans"):
        return [name for name in names if not name.endswith(".history")]
    return [name for name in names if name.startswith(("postmaster.", "pgsql_tmp", "pg_internal.init"))]


def _copy_if_present(source: str, target: str) -> None:
    """Postgres may delete a file during a backup."""
    with suppress(FileNotFoundError):
        shutil.copy(source, target)
