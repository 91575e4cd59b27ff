"""Finds local servers, and reads their CPU time from /proc."""

import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

PROC = Path("/proc")
TCP_LISTEN = "0A"
# Positions in /proc/PID/stat after the command's name. The ticks include those of children that have exited.
PARENT = 1
TICKS = slice(11, 15)


def stat(pid: int) -> list[str]:
    return (PROC / f"{pid}/stat").read_text().rpartition(")")[2].split()


def parent_of(pid: int) -> int:
    return int(stat(pid)[PARENT])


def listener_of(port: int) -> int:
    sockets = set()
    for table in PROC.glob("net/tcp*"):
        for line in table.read_text().splitlines():
            _, address, _, state, _, _, _, _, _, inode, *_ = line.split()
            if state == TCP_LISTEN and address.endswith(f":{port:04X}"):
                sockets.add(f"socket:[{inode}]")

    for process in PROC.glob("[0-9]*"):
        with suppress(OSError):
            for descriptor in (process / "fd").iterdir():
                with suppress(FileNotFoundError):
                    if os.readlink(descriptor) in sockets:
                        return int(process.name)
    raise LookupError(f"no process of this user listens on port {port}")


def cpu_seconds(pids: dict[str, int]) -> dict[str, float]:
    """Returns the CPU time of each process together with its descendants."""
    ticks = {}
    children = defaultdict(list)
    for process in PROC.glob("[0-9]*"):
        with suppress(OSError):
            pid = int(process.name)
            fields = stat(pid)
            ticks[pid] = sum(map(int, fields[TICKS]))
            children[int(fields[PARENT])].append(pid)

    def total(root: int) -> int:
        return ticks[root] + sum(map(total, children[root]))

    return {name: total(pid) / os.sysconf("SC_CLK_TCK") for name, pid in pids.items()}
