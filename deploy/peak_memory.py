"""Runs a command, and prints the peak memory of each service in the Compose project. Needs Docker on this Linux host.

Usage: peak_memory.py COMMAND...
Fails if the command fails, or if a service comes close to its limit.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

MAX_SHARE = 0.8
# These have garbage collectors, which let the heap grow to its configured size.
EXEMPT = ("kafka", "jaeger")
MB = 1024 * 1024


@dataclass
class Container:
    service: str
    limit: int
    cgroup: Path

    def memory(self) -> int:
        """Includes shared and kernel memory. `docker stats` would also include the active page cache."""
        usage = self.cgroup / "memory.current"
        if not usage.exists():
            usage = self.cgroup / "memory.usage_in_bytes"
        statistics = dict(line.split() for line in (self.cgroup / "memory.stat").read_text().splitlines())
        return int(usage.read_text()) - int(statistics["active_file"]) - int(statistics["inactive_file"])


def docker(*arguments: str) -> str:
    return subprocess.run(["docker", *arguments], check=True, capture_output=True, text=True).stdout


@cache
def inspect(container_id: str) -> Container:
    [details] = json.loads(docker("inspect", container_id))
    statistics = next(Path("/sys/fs/cgroup").glob(f"**/*{container_id}*/memory.stat"), None)
    if statistics is None:
        raise FileNotFoundError(container_id)
    service = details["Config"]["Labels"]["com.docker.compose.service"]
    return Container(service, details["HostConfig"]["Memory"], statistics.parent)


@dataclass
class Sample:
    container: Container
    memory: int


def samples() -> Iterator[Sample]:
    project = f"label=com.docker.compose.project={os.environ['COMPOSE_PROJECT_NAME']}"
    for container_id in docker("ps", "--quiet", "--no-trunc", "--filter", project).split():
        # The container can end at any time.
        with suppress(OSError, subprocess.CalledProcessError):
            container = inspect(container_id)
            yield Sample(container, container.memory())


def main() -> int:
    peaks = {sample.container.service: sample for sample in samples()}
    if not peaks:
        sys.exit("found no container's cgroup; Docker must run on this Linux host")

    with subprocess.Popen(sys.argv[1:]) as command:
        while command.poll() is None:
            for sample in samples():
                service = sample.container.service
                peaks[service] = max(sample, peaks.get(service, sample), key=lambda one: one.memory)
            time.sleep(1)

    status = command.returncode
    for service, peak in sorted(peaks.items()):
        share = peak.memory / peak.container.limit
        print(f"{service:<20}{peak.memory // MB:>5} of {peak.container.limit // MB:>4} MB  {share:.0%}")
        if share >= MAX_SHARE and service not in EXEMPT:
            print(f"FAIL: {service} has reached {MAX_SHARE:.0%} of its mem_limit")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
