"""Chooses and runs episodes. An episode is a few overlapping actions, followed by a recovery."""

import itertools
import time
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from random import Random
from threading import Condition, Thread

from harness.processes import SoakError, Supervisor, log

from . import faults, handler_faults, operations
from .action import Action
from .judge import Judge
from .plan import SERVICES, Plan
from .system import ROLES

KINDS = {kind.kind(): kind for kind in faults.KINDS + handler_faults.KINDS + operations.KINDS}
# The previous release has no known fault in these.
BESIDE_UPGRADE = [
    "kill-broker",
    "cut",
    "slow",
    "burst",
    "fail",
    "reject-then-redrive",
    "crash-handler",
    "pause-outbox",
]
# These run only in episodes that are planned for them.
NEVER_DRAWN = ["upgrade", "fail-provider"]
# Each cycle has one long `slow-burst` and one `fail-provider` among its first episodes. A random draw would rarely
# make them long enough, or leave the other keys healthy.
EPISODES_PER_CYCLE = 12
REPLICA_FAULTS = ["kill", "freeze"]
ACTIONS_PER_EPISODE = 9
LATEST_START = 20
DURATIONS = [2, 5, 10, 20, 35]
# These outlast the judge's limits for a healthy key, and for a stall without an alert.
LOCAL_SECONDS = 75
LONG_SECONDS = 100
MAX_EPISODE_SECONDS = 600


@dataclass
class Step:
    start: int
    seconds: int
    kind: str
    target: str

    @staticmethod
    def parse(line: str, plan: Plan) -> Step:
        try:
            start, seconds, kind, target = line.split()
            step = Step(int(start), int(seconds), kind, target)
            targets = KINDS[kind].targets(plan)
        except (KeyError, ValueError) as error:
            raise SoakError(
                f"`{line}` must be START SECONDS KIND TARGET, with one of: {', '.join(KINDS)}"
            ) from error

        if target not in targets:
            raise SoakError(
                f"`{line}` needs one of these targets: {', '.join(targets) or 'none in this setup'}"
            )
        return step


@dataclass
class Period:
    """When an action ran, in Unix seconds."""

    kind: str
    started: float
    ended: float


def random_episodes(plan: Plan) -> Iterator[list[str]]:
    random = Random(plan.seed)
    kinds = [name for name, kind in KINDS.items() if kind.targets(plan) and name not in NEVER_DRAWN]

    def choose(names: list[str], count: int, durations: list[int]) -> list[str]:
        starts = sorted(random.randint(0, LATEST_START) for _ in range(count))
        return [
            f"{start} {random.choice(durations)} {name} {random.choice(KINDS[name].targets(plan))}"
            for start, name in zip(starts, random.choices(names, k=count), strict=True)
        ]

    if plan.starts_on_previous:
        yield ["10 20 upgrade brew", *choose(BESIDE_UPGRADE, 4, DURATIONS)]
    for position in itertools.cycle(range(EPISODES_PER_CYCLE)):
        style = random.random()
        if position == 1:
            yield choose(["slow-burst"], 1, [LONG_SECONDS])
        elif position == 3:
            yield [f"0 {LONG_SECONDS} fail-provider {service}" for service in SERVICES]
        elif style < 0.1:
            local = [name for name in kinds if KINDS[name].is_local]
            yield choose(local, 1, [LOCAL_SECONDS]) + choose(local, ACTIONS_PER_EPISODE - 1, DURATIONS)
        elif style < 0.17:
            replicas = [f"{role}-{random.randint(1, 2)}" for role in ROLES]
            yield [f"0 {LOCAL_SECONDS} {random.choice(REPLICA_FAULTS)} {replica}" for replica in replicas]
        else:
            yield choose(kinds, ACTIONS_PER_EPISODE, DURATIONS) + choose(
                kinds, int(style > 0.85), [LONG_SECONDS]
            )


def healthy_keys(plan: Plan, steps: list[Step]) -> set[str]:
    """Returns the keys that must keep flowing: beside faults of other keys, or while each role has a replica."""
    is_local = all(KINDS[step.kind].is_local for step in steps)
    roles = {step.target.partition("-")[0] for step in steps if step.kind in REPLICA_FAULTS}
    if steps and (is_local or len(roles) == len(steps)):
        return set(plan.key_names()) - {step.target.rpartition(":")[2] for step in steps}
    return set()


def start_thread(supervisor: Supervisor, name: str, work: Callable[[], None]) -> Thread:
    """An exception in the thread fails the run."""

    def run() -> None:
        try:
            work()
        except Exception:  # noqa: BLE001
            supervisor.report(f"{name} failed: {traceback.format_exc()}")

    thread = Thread(target=run, daemon=True)
    thread.start()
    return thread


class Runner:
    def __init__(self, judge: Judge) -> None:
        self.judge = judge
        self.system = judge.system
        self.periods: list[Period] = []
        self._claimed: set[str] = set()
        self._released = Condition()

    def run_episode(self, lines: list[str]) -> None:
        steps = [Step.parse(line, self.system.plan) for line in lines]
        actions = [
            KINDS[step.kind](self.system, self.judge.ledger, step.target, step.seconds) for step in steps
        ]
        self.judge.healthy_keys = healthy_keys(self.system.plan, steps)

        threads = [
            start_thread(self.system.supervisor, step.kind, partial(self._run, action, step.start))
            for step, action in zip(steps, actions, strict=True)
        ]
        self._watch_until_ended(threads)

        def start_remedies() -> None:
            # A slow remedy, such as `doctor`, must delay neither the others nor the judge's samples.
            for number, action in enumerate(actions):
                if not threads[number].is_alive():
                    threads[number] = start_thread(self.system.supervisor, action.kind(), action.remedy)

        self.judge.await_recovery(start_remedies)
        self._watch_until_ended(threads)
        self.judge.check_effects()

    def _watch_until_ended(self, threads: list[Thread]) -> None:
        deadline = time.monotonic() + MAX_EPISODE_SECONDS
        while any(thread.is_alive() for thread in threads):
            if time.monotonic() > deadline:
                raise SoakError(f"an action has not ended within {MAX_EPISODE_SECONDS} s")
            self.judge.watch()

    def _run(self, action: Action, start: int) -> None:
        time.sleep(start)
        with self._released:
            self._released.wait_for(lambda: self._claimed.isdisjoint(action.claims()))
            self._claimed |= action.claims()

        started = time.time()
        log(f"start {action.kind()} {action.target}")
        try:
            action.run()
        finally:
            with self._released:
                self._claimed -= action.claims()
                self._released.notify_all()

        log(f"  end {action.kind()} {action.target}")
        self.periods.append(Period(action.kind(), started, time.time()))
        action.remedy()
