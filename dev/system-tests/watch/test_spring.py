"""Tests the example of docs/outbox/spring.md, and the same listener on Spring's default error handler."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from psycopg.conninfo import conninfo_to_dict

from harness.installation import PROGRAMS, Installation, until
from harness.processes import Command
from harness.terminal import install_programs
from harness.watching import await_cursors, await_gauge, findings, watch

EXAMPLE = PROGRAMS.parent / "spring"
PAGE = Path(__file__).resolve().parents[3] / "docs/outbox/spring.md"
EVENTS = 200_000
# Forty events are scattered, and ten are all the events of their type.
IS_REFUSED = "id::int % 5000 = 1234 or id::int % 20000 = 7"


@pytest.fixture
def spring(logs: Path) -> Iterator[Installation]:
    with Installation(logs) as app:
        app.environment["DATABASE_URL"] += "?schema=brew"
        app.run(f"brewctl migrate --inbox --name {app.name}")
        app.sql(f"alter database {app.name} set search_path = public")
        app.sql("set search_path = public, brew")
        app.sql((EXAMPLE / "src/main/resources/db/migration/V1__ratings.sql").read_text())
        app.environment |= {"SPRING_FLYWAY_BASELINEONMIGRATE": "true", "PATH": os.environ["PATH"]}
        yield app


def listener(logs: Path, is_safe: bool) -> str:
    classes = shutil.copytree(EXAMPLE / "target/classes", logs / "classes")
    if not is_safe:
        (classes / "ratings/ErrorHandling.class").unlink()
    return f"java -cp {classes}:{EXAMPLE}/target/dependency/* ratings.Application"


def test_example_passes_its_test_as_the_page_prints_it(logs: Path) -> None:
    command = next(line for line in PAGE.read_text().splitlines() if line.startswith("brewctl dev"))
    with Installation(logs) as app, TemporaryDirectory() as folder:
        project = shutil.copytree(EXAMPLE, Path(folder, "spring"))
        path = f"{install_programs(Path(folder, 'bin'))}:{os.environ['PATH']}"
        environment = os.environ | app.environment | {"PATH": path, "BREW_STATE": f"{project}/.brew"}

        subprocess.run(command.split(), cwd=project, env=environment, timeout=300, check=True)
        assert app.sql("select count(*) from public.ratings_seen") == 61
        assert app.sql("select consumer from brew.inbox_watches") == "app"


@pytest.mark.parametrize("handler", ["safe", "default"])
def test_selftest_passes_only_the_safe_error_handler(spring: Installation, logs: Path, handler: str) -> None:
    arguments = ["inbox", "selftest", "--json", "--url", spring.url, "--table", "ratings_seen"]
    count = ["--count", "select count(*) from ratings_seen where id = $1"]
    command = [f"{PROGRAMS}/brew", *arguments, *count, "--", *listener(logs, handler == "safe").split()]
    result = spring.supervisor.try_run("selftest", Command(command, spring.environment))

    failed = [check["check"] for check in json.loads(result.stdout) if not check["holds"]]
    assert failed == ([] if handler == "safe" else ["a database fault loses no event"]), result.stdout


def test_slow_dropped_events_are_named_and_repaired(spring: Installation, logs: Path) -> None:
    app = spring
    app.run(f"brewctl topics --topic {app.name}")
    watch(app, delay="5s")
    app.sql(f"alter table ratings_seen add constraint refuse check (not ({IS_REFUSED}))")
    app.sql(f"""insert into outbox (aggregate_id, topic, event_type, payload)
                select 'c' || n % 1000, '{app.name}', case n % 20000 when 7 then 'rare' else 'usual' end,
                       jsonb_build_object('id', n::text)
                  from generate_series(1, {EVENTS}) n""")
    app.start("outbox-publisher")
    server = conninfo_to_dict(app.url)
    app.start(
        f"/usr/bin/env {listener(logs, is_safe=False)}",
        KAFKA_TOPIC=app.name,
        CONSUMER_NAME=app.name,
        SPRING_DATASOURCE_URL=f"jdbc:postgresql://{server['host']}:{server['port']}/{app.name}",
        SPRING_DATASOURCE_USERNAME=str(server.get("user", "")),
        SPRING_DATASOURCE_PASSWORD=str(server.get("password", "")),
        SPRING_KAFKA_BOOTSTRAP_SERVERS=app.environment["KAFKA_BROKERS"],
    )

    def await_progress(total: int) -> None:
        until(f"{total} checked", lambda: app.sql("select sum(next_offset) from inbox_cursors") > total, 600)

    console = app.start_console()
    for total in [EVENTS // 5, EVENTS // 2]:
        await_progress(total)
        console.kill()
        console.start()
    await_cursors(app, EVENTS, 600)

    events = "(select payload ->> 'id' as id, event_id from outbox) events"
    expected = sorted(app.sql(f"select array(select event_id::text from {events} where {IS_REFUSED})"))
    listed = json.loads(app.run("brewctl dlq list --json"))
    assert sorted(letter["why"].split()[-1] for letter in listed) == expected and len(expected) == 50
    await_gauge(console, "missing_events", app.name, 50)

    app.sql("alter table ratings_seen drop constraint refuse")
    app.run("brewctl dlq redrive --all --out-of-order")
    await_gauge(console, "missing_events", app.name, 0)
    await_cursors(app, EVENTS + 50)
    assert app.sql("select array[count(*), count(distinct id)] from ratings_seen") == [EVENTS, EVENTS]
    assert findings(app) == {}
