"""Starts child processes, reports those that exit unasked, and ends them all."""

import logging
import os
import pwd
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from threading import current_thread, main_thread

# A JVM can take minutes to start on a busy machine.
TIMEOUT_SECONDS = 300
POLL_SECONDS = 1.0
MAX_RESTARTS = 5

log = logging.getLogger("soak").info


class SoakError(Exception):
    """The run cannot continue."""


def start_logging(file: Path) -> None:
    """Logs to standard output and to `file`. Times are in UTC, as in the servers' logs."""
    logging.Formatter.converter = time.gmtime
    handlers: list[logging.Handler] = [logging.StreamHandler(sys.stdout), logging.FileHandler(file)]
    logging.basicConfig(level="INFO", format="%(asctime)s %(message)s", datefmt="%H:%M:%S", handlers=handlers)


@dataclass
class Command:
    arguments: Sequence[str | Path]
    environment: dict[str, str] = field(default_factory=dict)
    user: pwd.struct_passwd | None = None

    def spawn(self, log_file: Path, capture: bool = False) -> subprocess.Popen[bytes]:
        """Inherits only PATH, so that the caller's variables cannot point the child at other servers."""
        with log_file.open("ab") as output:
            return subprocess.Popen(
                self.arguments,
                env={"PATH": os.environ["PATH"], "TZ": "UTC", **self.environment},
                cwd="/",
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE if capture else output,
                stderr=output,
                user=self.user.pw_uid if self.user else None,
                group=self.user.pw_gid if self.user else None,
                process_group=0,
            )


class Process:
    """A long-running child that can be stopped and started again."""

    def __init__(self, command: Command, log_file: Path, kill_signal: signal.Signals) -> None:
        self.name = log_file.stem
        self.command = command
        self.log_file = log_file
        self.kill_signal = kill_signal
        self.restarts_left = MAX_RESTARTS
        self.start()

    def start(self) -> None:
        self.child = self.command.spawn(self.log_file)
        self.should_run = True

    def stop(self, stop_signal: signal.Signals = signal.SIGTERM) -> int:
        """Returns the exit status."""
        self.should_run = False
        self.child.send_signal(stop_signal)
        try:
            return self.child.wait(TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            self.child.kill()
            return self.child.wait()

    def kill(self) -> int:
        return self.stop(self.kill_signal)

    def freeze(self) -> None:
        self.child.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.child.send_signal(signal.SIGCONT)


class Supervisor:
    """Owns all children, and checks them whenever the harness waits."""

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self.processes: list[Process] = []
        self.problems: list[str] = []
        self._is_closed = False

    def start(self, name: str, command: Command, kill_signal: signal.Signals = signal.SIGKILL) -> Process:
        process = Process(command, self.logs / f"{name}.log", kill_signal)
        self.processes.append(process)
        return process

    def try_run(self, name: str, command: Command) -> subprocess.CompletedProcess[str]:
        """Runs a command to its end, and appends its output to the log called `name`."""
        log_file = self.logs / f"{name}.log"
        with command.spawn(log_file, capture=True) as child:
            try:
                output, _ = child.communicate(timeout=TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired as error:
                raise SoakError(f"{name} timed out; see {log_file}") from error
            finally:
                child.kill()
        with log_file.open("ab") as file:
            file.write(output)
        return subprocess.CompletedProcess(command.arguments, child.returncode, output.decode())

    def run(self, name: str, command: Command) -> None:
        if status := self.try_run(name, command).returncode:
            raise SoakError(f"{name} exited with {status}; see {self.logs / name}.log")

    def stop_gracefully(self, process: Process) -> None:
        self.restart_exited()
        if status := process.stop():
            self.report(f"{process.name} exited with {status} after SIGTERM")

    def report(self, problem: str) -> None:
        """Records a problem that fails the run."""
        log(f"PROBLEM: {problem}")
        self.problems.append(problem)

    def restart_exited(self) -> None:
        if current_thread() is not main_thread():
            # A thread that went on could restart a process after `close`.
            if self._is_closed:
                sys.exit()
            return
        for process in self.processes:
            # Another thread can stop the process, and start it again.
            child = process.child
            if (status := child.poll()) is not None and process.should_run and child is process.child:
                process.should_run = False
                self.report(f"{process.name} exited unasked with {status}")
                if process.restarts_left == 0:
                    raise SoakError(f"cannot continue without {process.name}; see {process.log_file}")
                process.restarts_left -= 1
                process.start()

    def poll(self, condition: Callable[[], object], seconds: float) -> bool:
        """Returns whether `condition` became true in time."""
        deadline = time.monotonic() + seconds
        while True:
            self.restart_exited()
            if condition():
                return True
            if time.monotonic() >= deadline:
                return False
            time.sleep(POLL_SECONDS)

    def wait_for(self, description: str, condition: Callable[[], object]) -> None:
        if not self.poll(condition, TIMEOUT_SECONDS):
            raise SoakError(f"waited {TIMEOUT_SECONDS} s for {description}")

    def sleep(self, seconds: float) -> None:
        self.poll(lambda: False, seconds)

    def close(self) -> None:
        self._is_closed = True
        for process in reversed(self.processes):
            process.kill()
