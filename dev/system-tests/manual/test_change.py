"""Follows docs/outbox/change.md from its Markdown, while writers keep posting ratings."""

import json
import re
import shlex
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection, HTTPException
from itertools import count
from threading import Event, Lock
from typing import Any

import psycopg

from harness.installation import page, until
from harness.markdown import ROOT, Step, has_lines, steps
from harness.terminal import Foreground, Terminal

PAGE = "docs/outbox/change.md"
APPLICATION = "127.0.0.1:8000"
WAIT = "brewctl outbox wait"
# The page inserts this rating without an event.
EXPIRED_RATING = "r-0"
# The writers' events raise these counts.
COUNTS = re.compile(r"(?<=^replayed) +\d+|(?<=^not applied yet) +\d+|\d+(?= id\(s\))", re.MULTILINE)
WRITERS = 2
CUSTOMERS_PER_WRITER = 4
SECONDS_BETWEEN_RATINGS = 0.15


def post_rating(rating: dict[str, object]) -> bool:
    """Returns false if the outcome is unknown, as during a restart."""
    connection = HTTPConnection(APPLICATION, timeout=30)
    try:
        connection.request("POST", "/ratings", json.dumps(rating), {"content-type": "application/json"})
        return connection.getresponse().status == 200
    except OSError, HTTPException:
        return False
    finally:
        connection.close()


class Writers(ExitStack):
    """Each writer has its own customers, and retries a rating until it is stored."""

    def __init__(self) -> None:
        super().__init__()
        self.stored: list[str] = []
        self._stop = Event()
        self._locks = [Lock() for _ in range(WRITERS)]
        threads = self.enter_context(ThreadPoolExecutor(WRITERS))
        for writer in range(WRITERS):
            self.callback(threads.submit(self._write, writer).result)
        self.callback(self._stop.set)

    def _write(self, writer: int) -> None:
        for number in count():
            name = f"w{writer}-{number:05}"
            customer = f"writer-{writer}-{number % CUSTOMERS_PER_WRITER}"
            with self._locks[writer]:
                while not post_rating({"id": name, "customer": customer, "stars": number % 5 + 1}):
                    if self._stop.wait(SECONDS_BETWEEN_RATINGS):
                        return
                self.stored.append(name)
            if self._stop.wait(SECONDS_BETWEEN_RATINGS):
                return

    def await_progress(self) -> None:
        target = len(self.stored) + 2 * WRITERS
        until("more ratings", lambda: len(self.stored) >= target)

    @contextmanager
    def held(self) -> Iterator[None]:
        """`outbox wait` needs a moment without new events."""
        self.await_progress()
        with ExitStack() as held:
            for lock in self._locks:
                held.enter_context(lock)
            yield


class Reader:
    """Follows the page, with `brewctl dev` in a terminal of its own."""

    def __init__(self, terminal: Terminal) -> None:
        self.terminal = terminal
        self.dev: Foreground | None = None

    def restart_dev(self, step: Step) -> None:
        if self.dev:
            assert self.dev.press_ctrl_c() == 130, self.dev.output()
        self.dev = self.terminal.start_dev(step.script)
        until("the application", lambda: page(APPLICATION, "/"))

    def follow(self, section: list[Step], writers: Writers) -> None:
        for step in section:
            if step.script.startswith("brewctl dev"):
                self.restart_dev(step)
                continue

            writers.await_progress()
            first, *after_waits = step.script.split(f"{WAIT}\n")
            output = self.terminal.run(first)
            for script in after_waits:
                with writers.held():
                    output += self.terminal.run(WAIT)
                output += self.terminal.run(script)
            expected = [COUNTS.sub("N", line) for line in step.expected]
            assert has_lines(COUNTS.sub("N", output), expected), output

    def rows(self, service: str, query: str) -> list[tuple[Any, ...]]:
        url = self.terminal.run(f"printenv {service.upper()}_DATABASE_URL").strip()
        with psycopg.connect(url) as database:
            return database.execute(query.encode()).fetchall()


def check_totals(reader: Reader, writers: Writers, has_badges: bool) -> None:
    """A customer's ratings have ascending ids, so the comparison of `stats` also checks their order."""
    stored = reader.rows("ratings", "select customer, id, stars from ratings order by 1, 2")
    ratings = [row for row in stored if row[1] != EXPIRED_RATING]
    assert {rating for _, rating, _ in ratings if not rating.startswith("r-")} == set(writers.stored)

    points = reader.rows("ratings", "select customer, amount from points order by 1")
    assert points == [(customer, 10) for customer, _, _ in ratings]
    emails = reader.rows("ratings", "select customer, rating from emails order by 1, 2")
    assert emails == [(customer, rating) for customer, rating, _ in ratings]
    stats = reader.rows("ratings", "select customer, rating, stars from stats order by customer, id")
    assert stats == ratings

    wallet = reader.rows("wallet", "select customer, rating, amount from credits order by 1, 2")
    assert wallet == [(customer, rating, 10) for customer, rating, _ in ratings]
    badges = reader.rows("wallet", "select customer, rating from badges order by 1, 2")
    assert badges == [(customer, rating) for customer, rating, _ in stored if has_badges]

    # The wallet's upsert would hide a follow-up that came again under a new id.
    [(corrections,)] = reader.rows("ratings", "select count(*) from brew.inbox_replayed")
    follow_ups = "select count(distinct event_id) from brew.processed_outbox_ids where consumer = 'wallet'"
    assert reader.rows("wallet", follow_ups) == [(len(ratings) + corrections,)]


def test_change_a_running_system(terminal: Terminal) -> None:
    start, *changes = re.findall(r"^## (.*)", (ROOT / PAGE).read_text(), re.MULTILINE)
    _install, dev, *first_rating = steps(PAGE, start)
    terminal.avoid_docker()
    # The tutorial's test covers the installation with pip.
    terminal.run(f"cd docs/outbox/change && ln -s {shlex.quote(sys.prefix)} .venv")
    reader = Reader(terminal)
    reader.restart_dev(dev)

    has_badges = False
    with Writers() as writers:
        for section in [first_rating, *(steps(PAGE, heading) for heading in changes)]:
            reader.follow(section, writers)

            has_badges |= any("--handler badges" in step.script for step in section)
            with writers.held():
                terminal.run(WAIT)
                check_totals(reader, writers, has_badges)
