"""A run's setup and actions, in the form in which they are saved and replayed."""

import json
import tomllib
from dataclasses import asdict, dataclass, field
from pathlib import Path

from harness.processes import SoakError

from .sources import SOURCES

SERVICES = ["first", "second"]
# Each of two receivers gets half. Its four retry slots then need 90 seconds to try every key once.
PROVIDER_KEYS_PER_SERVICE = 240


@dataclass
class Plan:
    seed: int
    sources: list[str]
    # The service whose receivers post batches.
    batch: str = "first"
    partitions: int = 6
    # The delay of each response from Kafka, while no fault adds to it.
    base_delay_ms: int = 0
    # Events per second from each source.
    rate: int = 6
    starts_on_previous: bool = False
    # Each action is `START SECONDS KIND TARGET`. The judge waits for recovery after each episode.
    episodes: list[list[str]] = field(default_factory=list)

    @staticmethod
    def load(file: Path) -> Plan:
        try:
            plan = Plan(**tomllib.loads(file.read_text()))
        except (OSError, TypeError, ValueError) as error:
            raise SoakError(f"cannot read {file}: {error}") from error

        if not plan.sources or set(plan.sources) - set(SOURCES):
            raise SoakError(f"`sources` must list some of: {', '.join(SOURCES)}")
        return plan

    def to_toml(self) -> str:
        return "".join(f"{name} = {json.dumps(value, indent=2)}\n" for name, value in asdict(self).items())

    def key_names(self) -> list[str]:
        """Returns the keys that the writers use all the time."""
        return [key for name in self.sources for key in SOURCES[name].key_names()]

    def provider_keys(self, service: str) -> list[str]:
        """Returns the keys for which `service` calls an external provider. Only `fail-provider` writes to them."""
        return [f"{self.sources[0]}-{service}-{number}" for number in range(PROVIDER_KEYS_PER_SERVICE)]

    def judged_keys(self) -> list[str]:
        return self.key_names() + [key for service in SERVICES for key in self.provider_keys(service)]
