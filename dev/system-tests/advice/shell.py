"""An operator's shell, which runs advice exactly as it was printed."""

import json
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness.installation import PROGRAMS, until

READING = r"brewctl (doctor|dlq list|(in|out)box (status|verify)|outbox (parked|timers|find)|.* --dry-run)"
# A command ends its line, or stands in backticks.
COMMAND = r"(?:run: |fix: |`|^ +)((?:\w+=\S+ )*(?:brewctl|outbox-publisher) [^`\n]*)"


class Shell:
    """`selection` has the options of `brewctl status`. `changes` returns a value that every repair changes."""

    def __init__(self, logs: Path, variables: dict[str, str], selection: str, changes: Callable[[], object]) -> None:
        self.logs = logs
        self.selection = selection
        self.changes = changes
        self.consumer = ""
        programs = logs / "bin"
        programs.mkdir()
        (programs / "brewctl").symlink_to(PROGRAMS / "brew")
        (programs / "outbox-publisher").symlink_to(PROGRAMS / "outbox-publisher")
        self.variables = variables | {"PATH": f"{programs}:{os.environ['PATH']}"}

    def try_run(self, command: str) -> subprocess.CompletedProcess[str]:
        result = subprocess.run(
            ["sh", "-c", command],
            env=self.variables,
            cwd=self.logs,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        with (self.logs / "terminal.log").open("a") as terminal:
            terminal.write(f"$ {command}\n{result.stdout}{result.stderr}\n")
        return result

    def run(self, command: str) -> str:
        result = self.try_run(command)
        assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result.stdout + result.stderr

    def findings(self) -> dict[str, Any]:
        result = self.try_run(f"brewctl status --json {self.selection}")
        found = json.loads(result.stdout)["findings"]
        assert result.returncode == any(finding["level"] != "notice" for finding in found)
        return {finding["kind"]: finding for finding in found if not self._is_foreign(finding)}

    def _is_foreign(self, finding: dict[str, Any]) -> bool:
        """An empty inbox may belong to any consumer with new dead letters, and the tests share a broker."""
        return finding["kind"] == "new-dead-letters" and not finding["summary"].startswith(self.consumer)

    def follow(self, kind: str, cause: str, seconds: float = 60) -> str:
        """Waits for the finding, and returns the output of its command, which must name `cause`."""
        found: dict[str, Any] = {}
        until(kind, lambda: found.update(self.findings()) or kind in found, seconds)
        return self.inspect(found[kind]["command"], cause)

    def inspect(self, command: str, cause: str) -> str:
        assert re.match(READING, command), command
        before = self.changes()
        result = self.try_run(command)
        assert self.changes() == before

        output = result.stdout + result.stderr
        assert cause in output, f"{command}: {output}"
        assert not re.search(r"://[^/\s]*:[^/\s]*@|password=", command + output), "the advice shows a password"
        return output

    def accept(self, output: str, words: str, more: str = "") -> str:
        """Runs the command with `words` that `output` offers."""
        offers = [command for command in re.findall(COMMAND, output, re.MULTILINE) if words in command]
        assert offers, f"no command with {words} in: {output}"
        return self.run(f"{offers[0]} {more}")

    def await_clean(self) -> None:
        until("a clean status", lambda: not self.findings(), 120)
