"""The start and the end of both soaks."""

import resource
import signal
import sys
import time
from pathlib import Path

from harness.processes import Supervisor, log, start_logging

# The proxies need two file descriptors for each connection.
MIN_OPEN_FILES = 4096


def begin_run(folder: Path, seed: int) -> Path:
    """Returns the folder for this run's logs."""
    for stop_signal in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(stop_signal) != signal.SIG_IGN:
            signal.signal(stop_signal, lambda number, _frame: sys.exit(128 + number))
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(max(soft, MIN_OPEN_FILES), hard), hard))

    logs = folder / time.strftime("%Y%m%d-%H%M%S", time.gmtime())
    logs.mkdir(parents=True)
    start_logging(logs / "soak.log")
    log(f"seed {seed}, logs in {logs}")
    return logs


def end_run(supervisor: Supervisor, lines: list[str]) -> int:
    """Prints and saves the report. Returns the exit status."""
    lines += [f"FAILED: {problem}" for problem in supervisor.problems] or ["PASSED"]
    (supervisor.logs / "report.txt").write_text("\n".join(lines) + "\n")
    print("", *lines, sep="\n")
    return 1 if supervisor.problems else 0
