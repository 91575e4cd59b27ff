"""What all faults and operations have in common."""

import re
from abc import ABC, abstractmethod
from dataclasses import dataclass

from harness.processes import log

from .ledger import Ledger
from .plan import SERVICES, Plan
from .system import System


@dataclass
class Action(ABC):
    system: System
    ledger: Ledger
    target: str
    seconds: int

    # Whether only the key at the end of the target can be delayed.
    is_local = False

    @classmethod
    def kind(cls) -> str:
        return re.sub(r"(?<!^)(?=[A-Z])", "-", cls.__name__).lower()

    @staticmethod
    def targets(plan: Plan) -> list[str]:
        """The precondition on the setup. Without a target, the action is never chosen."""
        return SERVICES

    def claims(self) -> set[str]:
        """The precondition on other actions. It starts once none of them claims one of these."""
        return {self.target}

    @abstractmethod
    def run(self) -> None:
        """Undoes its own disturbance before it returns."""

    def remedy(self) -> None:
        """Follows the runbook. It is called after `run`, and again while the system has not recovered."""

    def wait(self) -> None:
        self.system.supervisor.sleep(self.seconds)

    def accept_reported_gap(self, role: str, database: str) -> bool:
        """Follows the fix that `doctor` prints. One report can cover the gaps of several actions."""
        fix = re.search(r"brewctl (\w+ accept-gap)", self.system.doctor(role).stdout)
        if not fix:
            return False

        log(f"  accepting a gap in {database}")
        self.system.try_operate(database, f"brew {fix[1]} --why soak")
        for gap in self.ledger.gaps:
            gap.is_reported |= gap.reporter == role
        return True
