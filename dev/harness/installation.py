"""One test's database and Brew programs. BREW_BIN names the programs' folder, and BREW_TEST_POSTGRES the server."""

import os
import secrets
import shutil
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from time import monotonic, sleep
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import psycopg

from harness.network import HOST, free_port
from harness.processes import Command, Process, Supervisor

PROGRAMS = Path(os.environ.get("BREW_BIN", "target/debug")).resolve()


def empty_folder(name: str | Path) -> Path:
    folder = Path(name).resolve()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    return folder


def until(description: str, condition: Callable[[], object], seconds: float = 60) -> None:
    started = monotonic()
    while not condition():
        assert monotonic() < started + seconds, f"waited {seconds} s for {description}"
        sleep(min(0.05 + (monotonic() - started) / 10, 1))


def page(address: str, path: str, form: str = "") -> str:
    """Posts `form`, if there is one. Returns the status and the body, or nothing if the server is unreachable."""
    try:
        response = build_opener(ProxyHandler({})).open(
            f"http://{address}{path}", form.encode() or None, timeout=30
        )
    except HTTPError as error:
        response = error
    except OSError:
        return ""
    with response:
        return f"{response.status} {response.read().decode()}"


def admin_page(process: Process, path: str, form: str = "") -> str:
    return page(process.command.environment["BREW__ADMIN__ADDRESS"], path, form)


def peak_mb(process: Process) -> float:
    return int(Path(f"/proc/{process.child.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1000


class Installation(ExitStack):
    def __init__(self, logs: Path, brokers: str = "", server: str = "") -> None:
        super().__init__()
        brokers = brokers or os.environ["BREW_TEST_KAFKA"]
        self.name = f"t{secrets.token_hex(5)}"
        self.server = server or os.environ["BREW_TEST_POSTGRES"]
        self.url = f"{self.server.rsplit('/', 1)[0]}/{self.name}"
        self.environment = {
            "DATABASE_URL": self.url,
            "KAFKA_BROKERS": brokers,
            "BREW__ADMIN__ADDRESS": f"{HOST}:0",
        }
        self.on_server(f"create database {self.name}")
        self.callback(self._drop_slots)
        self.reconnect()
        logs.mkdir(parents=True, exist_ok=True)
        self.supervisor = Supervisor(logs)
        self.callback(self.supervisor.close)

    def _drop_slots(self) -> None:
        slots = f"from pg_replication_slots where database = '{self.name}'"
        until("the slot to be free", lambda: not self.on_server(f"select {slots} and active"))
        self.on_server(f"select pg_drop_replication_slot(slot_name) {slots}")

    def on_server(self, statement: str) -> int:
        """Runs outside this test's database, and returns the number of rows."""
        with psycopg.connect(self.server, autocommit=True) as server:
            return server.execute(statement.encode()).rowcount

    def reconnect(self) -> None:
        self.database = psycopg.connect(self.url, autocommit=True)
        self.callback(self.database.close)

    def sql(self, statement: str) -> Any:
        """Returns the first value of the result."""
        cursor = self.database.execute(statement.encode())
        row = cursor.fetchone() if cursor.description else None
        return row and row[0]

    def try_run(self, line: str) -> subprocess.CompletedProcess[str]:
        program, *arguments = line.replace("brewctl", "brew").split()
        return subprocess.run(
            [PROGRAMS / program, *arguments],
            env=self.environment,
            cwd=self.supervisor.logs,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
            check=False,
        )

    def run(self, line: str, status: int = 0) -> str:
        result = self.try_run(line)
        assert result.returncode == status, f"{line} exited with {result.returncode}: {result.stdout}"
        return result.stdout

    def start(self, line: str, **settings: str) -> Process:
        program, *arguments = line.split()
        environment = self.environment | {"BREW__ADMIN__ADDRESS": f"{HOST}:{free_port()}"} | settings
        name = f"{self.name}-{Path(program).name}-{len(self.supervisor.processes)}"
        return self.supervisor.start(name, Command([PROGRAMS / program, *arguments], environment))

    def start_console(self) -> Process:
        """`admin_page` reads the console's pages."""
        address = f"{HOST}:{free_port()}"
        return self.start(f"brew console --development --listen {address}", BREW__ADMIN__ADDRESS=address)
