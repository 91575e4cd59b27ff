"""Helpers for a consumer that `brewctl inbox watch` has registered."""

import json
from typing import Any

from harness.installation import Installation, admin_page, until
from harness.processes import Process


def watch(app: Installation, options: str = "", delay: str = "1s", status: int = 0) -> str:
    return app.run(f"brewctl inbox watch --of {app.name} --topic {app.name} --delay {delay} {options}", status)


def watch_status(app: Installation) -> Any:
    return json.loads(app.run(f"brewctl inbox status --json --of {app.name}"))[0]["watch"]


def await_cursors(app: Installation, total: int, seconds: float = 60) -> None:
    """Waits until the cursors add up to `total`, and the check is complete."""
    until(f"cursors at {total}", lambda: app.sql("select sum(next_offset) from inbox_cursors") == total, seconds)
    until("a complete check", lambda: app.sql("select checked_until from inbox_watches"))


def await_gauge(console: Process, name: str, group: str, value: int, seconds: float = 60) -> None:
    line = f'brew_group_{name}{{group="{group}"}} {value}\n'
    until(line, lambda: line in admin_page(console, "/metrics"), seconds)


def findings(app: Installation, options: str = "") -> dict[str, Any]:
    """Runs `brewctl status`. Returns its findings by their summaries, without the installation's name."""
    result = app.try_run(f"brewctl status --json {options}")
    found = json.loads(result.stdout[result.stdout.index("{") :])["findings"]
    assert result.returncode == bool(found), result.stdout
    return {finding["summary"].removeprefix(f"{app.name}: "): finding for finding in found}
