"""Runs commands as a user would: in a shell, in a folder outside the checkout, with Brew's programs on the PATH."""

import os
import shlex
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

from harness.installation import PROGRAMS, until

READY = "ready. In another terminal"
START_SECONDS = 180
OWN_VARIABLES = ("BREW", "DATABASE_URL", "KAFKA_BROKERS", "OTEL_", "CARGO_TARGET_DIR")


def install_programs(folder: Path) -> Path:
    folder.mkdir()
    for name in ["outbox-publisher", "inbox-receiver"]:
        (folder / name).symlink_to(PROGRAMS / name)
    (folder / "brewctl").symlink_to(PROGRAMS / "brew")
    return folder


class Foreground:
    """A command that occupies its terminal."""

    def __init__(self, script: str, environment: dict[str, str], log_file: Path) -> None:
        self.log_file = log_file
        with log_file.open("w") as log:
            self.child = subprocess.Popen(
                ["bash", "-ec", script],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def output(self) -> str:
        return self.log_file.read_text()

    def await_output(self, text: str) -> None:
        until(text, lambda: text in self.output() or self.child.poll() is not None, START_SECONDS)
        assert text in self.output(), self.output()

    def press_ctrl_c(self) -> int:
        if self.child.poll() is None:
            os.killpg(self.child.pid, signal.SIGINT)
        return self.child.wait(START_SECONDS)

    def survivors(self) -> list[str]:
        """The running processes that the command has started, apart from the workers of Postgres."""
        listed = subprocess.run(
            ["ps", "-o", "stat=,args=", "--sid", str(self.child.pid)], capture_output=True, text=True, check=False
        )
        return [line for line in listed.stdout.splitlines() if not line.startswith("Z")]


class Terminal(ExitStack):
    """Keeps its folder and its exported variables from one command to the next."""

    def __init__(self, folder: Path, programs: Path, logs: Path) -> None:
        super().__init__()
        self.logs = logs
        self.starts = 0
        self.environment = {name: text for name, text in os.environ.items() if not name.startswith(OWN_VARIABLES)}
        self.environment["PATH"] = f"{programs}:{os.environ['PATH']}"
        self.state_file = folder.with_suffix(".state")
        self.state_file.write_text(f"cd {shlex.quote(str(folder))}\n")

    def avoid_docker(self) -> None:
        self.environment |= {"BREW_POSTGRES": "system", "BREW_KAFKA": "jars"}

    def run(self, script: str, status: int = 0) -> str:
        state = shlex.quote(str(self.state_file))
        save = f"""{{ export -p; printf 'cd %q\\n' "$PWD"; }} >{state}"""
        result = subprocess.run(
            ["bash", "-ec", f". {state}\n{script}\n{save}"],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        with (self.logs / "terminal.log").open("a") as log:
            log.write(f"$ {script}\n{result.stdout}")
        assert result.returncode == status, f"{script} exited with {result.returncode}: {result.stdout}"
        return result.stdout

    def start(self, command: str) -> Foreground:
        self.starts += 1
        script = f". {shlex.quote(str(self.state_file))}\nexec {command}"
        foreground = Foreground(script, self.environment, self.logs / f"foreground-{self.starts}.log")
        self.callback(foreground.press_ctrl_c)
        return foreground

    def start_dev(self, command: str) -> Foreground:
        """Deletes the servers' data at the end of the test."""
        self.callback(self.run, "brewctl dev --reset")
        dev = self.start(command)
        dev.await_output(READY)
        return dev
