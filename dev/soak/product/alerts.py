"""Runs Prometheus on the shipped alert rules.

Some conditions hold for up to 15 minutes after a fault, because they cover a range of time. Prometheus therefore also
evaluates a copy of each rule whose ranges are short.
"""

import json
import re
from dataclasses import dataclass
from pathlib import Path

import yaml

from harness.installation import page
from harness.network import HOST, free_port
from harness.processes import Command, SoakError, Supervisor

RULES_FILE = Path(__file__).resolve().parents[3] / "deploy/prometheus/alerts.yml"
SHORT_RANGE = "15s"


@dataclass(frozen=True)
class Alert:
    name: str
    # Such as `source cdc`, `group first` or `instance publisher`. It can be empty.
    subject: str
    has_short_ranges: bool


class Prometheus:
    def __init__(self, supervisor: Supervisor, folder: Path) -> None:
        rules = [
            rule for group in yaml.safe_load(RULES_FILE.read_text())["groups"] for rule in group["rules"]
        ]
        for rule in rules:
            rule["expr"] = re.sub(r"\b\d+m\b", SHORT_RANGE, rule["expr"])
            rule["labels"]["ranges"] = "short"
        (folder / "short.yml").write_text(yaml.dump({"groups": [{"name": "short", "rules": rules}]}))

        settings = {
            "global": {"scrape_interval": "4s", "evaluation_interval": "4s"},
            "rule_files": [str(RULES_FILE), "short.yml"],
            "scrape_configs": [{"job_name": "brew", "file_sd_configs": [{"files": ["targets.json"]}]}],
        }
        (folder / "prometheus.yml").write_text(yaml.dump(settings))

        self.address = f"{HOST}:{free_port()}"
        options = [
            f"--config.file={folder}/prometheus.yml",
            f"--storage.tsdb.path={supervisor.logs}/prometheus",
            f"--web.listen-address={self.address}",
        ]
        supervisor.start("prometheus", Command(["prometheus", *options]))
        supervisor.wait_for("Prometheus", lambda: page(self.address, "/-/ready").startswith("200"))

    def alerts(self) -> set[Alert]:
        """Returns the alerts whose conditions hold, whether they are pending or firing."""
        status, _, body = page(self.address, "/api/v1/alerts").partition(" ")
        if status != "200":
            raise SoakError("Prometheus does not answer")

        alerts = set()
        for alert in json.loads(body)["data"]["alerts"]:
            labels = alert["labels"]
            label = next((name for name in ("source", "group", "instance") if name in labels), "")
            subject = label and f"{label} {re.split('[-/]', labels[label])[0]}"
            alerts.add(Alert(labels["alertname"], subject, "ranges" in labels))
        return alerts
