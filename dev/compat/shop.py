"""Runs the shop's processes on the Postgres and Kafka that `brew local run` provides."""

import os
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

ORDERS = "order-service"
INVENTORY = "inventory-service"
PAYMENTS = "payment-service"
GATEWAY = "payment-gateway"
PUBLISHER = "outbox-publisher"
RECEIVER = "inbox-receiver"


def run(*command: str | Path, env: dict[str, str] | None = None) -> str:
    """Returns the standard output of a command that must succeed."""
    result = subprocess.run(
        command, env=os.environ | (env or {}), capture_output=True, text=True, timeout=600, check=False
    )
    if result.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))} failed:\n{result.stdout}{result.stderr}")
    return result.stdout


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for: {what}")
        time.sleep(0.2)


@dataclass
class Process:
    name: str
    program: Path
    address: str
    env: dict[str, str]
    log: Path
    child: subprocess.Popen[bytes]

    def require_running(self) -> None:
        if self.child.poll() is not None:
            raise RuntimeError(f"{self.name} exited early with {self.child.returncode}; see {self.log}")

    def is_ready(self) -> bool:
        self.require_running()
        try:
            run(self.program, "healthcheck", env=self.env)
        except RuntimeError:
            return False
        return True

    def stop(self) -> None:
        """Sends SIGTERM and requires a clean exit."""
        self.require_running()
        self.child.terminate()
        if self.child.wait(timeout=60) != 0:
            raise RuntimeError(f"{self.name} exited with {self.child.returncode}; see {self.log}")

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()


class Shop:
    """Starts services with their shipped defaults. Closing `cleanup` kills those that still run."""

    def __init__(self, cleanup: ExitStack, logs: Path) -> None:
        self.cleanup = cleanup
        self.logs = logs
        self.postgres = os.environ["BREW_TEST_POSTGRES"]
        self.brokers = os.environ["BREW_TEST_KAFKA"]
        self.gateway = self.reserve_address()
        self.started = 0
        logs.mkdir(parents=True, exist_ok=True)

    def reserve_address(self) -> str:
        """The port stays bound without listening, so the kernel does not hand it to another process."""
        holder = self.cleanup.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def database_url(self, service: str) -> str:
        return f"{self.postgres.rsplit('/', 1)[0]}/{service.replace('-', '_')}"

    def brew(self, binaries: Path, arguments: str, **env: str) -> str:
        servers = {"DATABASE_URL": self.postgres, "KAFKA_BROKERS": self.brokers}
        return run(binaries / "brew", *arguments.split(), env=servers | env)

    def migrate(self, binaries: Path) -> None:
        """Creates missing databases and topics, and runs each service's `migrate`."""
        self.brew(binaries, "lab db-init")
        self.brew(binaries, "topics")

    def start(self, binaries: Path, name: str, **overrides: str) -> Process:
        """Starts a service and waits until it is ready. Overrides are named without the BREW__ prefix."""
        address = self.gateway if name == GATEWAY else self.reserve_address()
        settings = self.connections(name, address) | {"ADMIN__ADDRESS": self.reserve_address()} | overrides
        env = {f"BREW__{key}": value for key, value in settings.items()}
        self.started += 1
        log = self.logs / f"{self.started:02}-{name}.log"
        with log.open("wb") as output:
            child = subprocess.Popen([binaries / name], env=os.environ | env, stdout=output, stderr=output)
        process = Process(name, binaries / name, address, env, log, child)
        self.cleanup.callback(process.kill)
        wait_until(f"{name} is ready; see {log}", process.is_ready)
        return process

    def connections(self, name: str, address: str) -> dict[str, str]:
        if name == GATEWAY:
            return {"DATABASE__URL": self.database_url(name), "HTTP__ADDRESS": address}
        settings = {"KAFKA__BROKERS": self.brokers}
        if name == PUBLISHER:
            return settings | {
                "SOURCES__ORDERS__URL": self.database_url(ORDERS),
                "SOURCES__INVENTORY__URL": self.database_url(INVENTORY),
                "SOURCES__PAYMENTS__URL": self.database_url(PAYMENTS),
            }
        if name == RECEIVER:
            return settings | {"DATABASE__URL": self.database_url(name)}
        if name == PAYMENTS:
            settings["GATEWAY__URL"] = f"http://{self.gateway}"
        return settings | {"DATABASE__URL": self.database_url(name), "GRPC__ADDRESS": address}
