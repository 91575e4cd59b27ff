"""Tests `brewctl dev --database`, and how `brewctl dev` behaves during a replay or a rename."""

import json
import re
import shlex
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from time import sleep
from typing import Any

import psycopg
import pytest

from harness.application import Application
from harness.installation import page, until
from harness.terminal import Foreground, Terminal

HOPS = 6
DATABASES = {"left": "left", "right": "right", "right-2": "right", "audit": "right"}
NEXT_TOPICS = {"left": "pings", "right": "pongs", "right-2": "pongs"}
REPLAY = "brewctl inbox replay --of right --since 2020-01-01T00:00:00Z --follow-ups skip --why test"
WAIT = "brewctl outbox wait --timeout 2m"


class Services:
    """Two services that answer each other's events. SQL must quote their names, which are keywords."""

    def __init__(self, terminal: Terminal) -> None:
        self.terminal = terminal
        self.folder = Path(terminal.run("pwd").strip())
        self.applied: list[str] = []
        self.is_rejecting = False
        services = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                hop = json.loads(self.rfile.read(int(self.headers["content-length"])))
                self.send_response(services.apply(self.path.removeprefix("/"), self.headers["ce-id"], hop))
                self.end_headers()

        server = terminal.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        Thread(target=server.serve_forever).start()
        terminal.callback(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_port}"

    def variable(self, name: str) -> str:
        words = shlex.split((self.folder / ".brew/dev.env").read_text())
        return dict(word.split("=", 1) for word in words if "=" in word)[name]

    def connect(self, database: str) -> psycopg.Connection[Any]:
        return psycopg.connect(self.variable(f"{database.upper()}_DATABASE_URL"))

    def apply(self, consumer: str, event_id: str, hop: int) -> int:
        if self.is_rejecting:
            return 422

        # A wait that overlooked a database would return meanwhile.
        sleep(0.2)
        with self.connect(DATABASES[consumer]) as db:
            if db.execute("select brew.inbox_accept(%s, %s)", [consumer, event_id]).fetchone() == (True,):
                self.applied.append(consumer)
                if consumer in NEXT_TOPICS and hop < HOPS:
                    values = [consumer, event_id, NEXT_TOPICS[consumer], str(hop + 1)]
                    db.execute("select brew.outbox_follow_up(%s, %s, 'ball', %s, %s::jsonb)", values)
        return 204

    def serve_ball(self, hop: int = 1) -> None:
        with self.connect("left") as db:
            db.execute("select brew.outbox_append('ball', 'pings', %s::jsonb)", [str(hop)])

    def command(self, right: str = "right", options: str = "") -> str:
        return (
            f"brewctl dev --schema brew --topic pings --topic pongs --database left --database right:{right},audit "
            f"--handler left:pongs={self.url}/left --handler {right}:pings={self.url}/{right} {options}"
        )

    def start(self, right: str = "right", options: str = "") -> Foreground:
        dev = self.terminal.start_dev(self.command(right, options))
        self.terminal.run(". .brew/dev.env")
        return dev


@pytest.fixture
def services(terminal: Terminal) -> Services:
    return Services(terminal)


def advice(output: str, start: str) -> str:
    found = re.search(f"`({start}[^`]*)`", output)
    assert found, output
    return found[1]


def test_commands_cover_every_database(services: Services, terminal: Terminal) -> None:
    dev = services.start(options=f"--handler audit={services.url}/audit")

    for chain, prefix in enumerate(["", "DATABASE_URL=$RIGHT_DATABASE_URL", "env -u DATABASE_URL -u KAFKA_BROKERS"], 1):
        services.serve_ball()
        terminal.run(f"{prefix} {WAIT}")
        counts = [services.applied.count(consumer) for consumer in ["left", "right", "audit"]]
        assert counts == [chain * HOPS // 2, chain * HOPS // 2, chain * HOPS]

    # Outside the folder, only the variables name the databases.
    assert "2 outbox(es), 3 consumer(s)" in terminal.run("(cd ..; brewctl status)")
    found = terminal.run("brewctl outbox find ball")
    assert " in left, published" in found and " in right, published" in found
    console = services.variable("BREW_CONSOLE_URL").removeprefix("http://")
    until("the console", lambda: all(name in page(console, "/api/v1/outboxes") for name in ['"left"', '"right"']))
    assert "covers only left" in terminal.run("brewctl doctor")
    terminal.run("brewctl doctor --source right; DATABASE_URL=$RIGHT_DATABASE_URL brewctl migrate --inbox")

    assert "--source, which is one of: left, right" in terminal.run("brewctl inbox pause", status=1)
    assert "no database has the consumer lft" in terminal.run("brewctl inbox pause --of lft", status=1)
    assert "--of must be one of: left, right" in terminal.run("brewctl outbox pause", status=1)
    assert "database: right at" in terminal.run("brewctl inbox pause --of audit")
    assert "paused" in terminal.run("brewctl inbox status --of audit")
    terminal.run("brewctl inbox resume --of audit; brewctl outbox pause --of left")

    services.is_rejecting = True
    services.serve_ball(HOPS)
    terminal.run(advice(terminal.run(WAIT, status=1), "brewctl outbox resume"))
    for consumer in ["right", "audit"]:
        dev.await_output(f"redrive --all --of {consumer}`")
    until("the parked events", lambda: terminal.run("brewctl inbox status --source right").count("422") >= 2)
    services.is_rejecting = False
    for consumer in ["right", "audit"]:
        terminal.run(advice(dev.output(), f"brewctl inbox redrive --all --of {consumer}"))
    terminal.run(WAIT)

    with services.connect("left") as db:
        db.execute("select brew.inbox_accept('audit', gen_random_uuid()::text)")
    assert "several databases have the consumer" in terminal.run("brewctl inbox pause --of audit", status=1)


def test_databases_hide_the_schema_and_survive_until_a_reset(services: Services, terminal: Terminal) -> None:
    dev = terminal.start_dev("brewctl dev --schema brew --topic pings")
    terminal.run('. .brew/dev.env; psql "$DATABASE_URL" -c "create database mine"')
    create = "-Atq -c 'create table kept ()' -c 'select current_schema()'"
    assert terminal.run(f"""psql "${{DATABASE_URL%/*}}/mine" -qc 'create schema brew' {create}""") == "public\n"
    dev.press_ctrl_c()

    # This terminal keeps the URL of `app`, which the next runs do not use.
    def run(options: str, script: str, status: int = 0) -> str:
        return terminal.run(f"{services.command(options=options)} -- sh -ec {shlex.quote(script)}", status)

    assert "\npublic\n" in run("", f'psql "$RIGHT_DATABASE_URL" {create}')
    append = f"select brew.outbox_append('ball', 'pongs', '{HOPS}')"
    run("", f'psql "$RIGHT_DATABASE_URL" -c "table kept" -c "{append}"; {WAIT}')
    assert services.applied == ["left"]
    assert "does not exist" in run("--reset", 'psql "$RIGHT_DATABASE_URL" -c "table kept"', status=1)

    for name in ["left", "right"]:
        assert services.variable(f"{name.upper()}_JDBC_URL").startswith("jdbc:postgresql://127.0.0.1:")


def test_given_database_is_refused_before_any_change(app: Application, terminal: Terminal) -> None:
    terminal.run("mkdir -p .brew/application; touch .brew/application/data")

    command = "brewctl dev --topic pings --database left --database right --reset --yes"
    assert "unset DATABASE_URL" in terminal.run(f"DATABASE_URL={app.url} {command}", status=1)

    terminal.run("test -e .brew/application/data")
    assert app.sql("select count(*) from pg_database where datname in ('left', 'right')") == 0


def test_dev_keeps_running_through_a_replay_and_a_rename(services: Services, terminal: Terminal) -> None:
    dev = services.start()
    services.serve_ball()
    terminal.run(WAIT)

    terminal.run(advice(terminal.run(REPLAY, status=1), "brewctl inbox pause"))
    terminal.run(REPLAY)
    undo = "first undo the effects of the"
    status = terminal.run("brewctl inbox status --of right")
    assert undo in status and "no offsets" not in status
    assert undo in terminal.run(WAIT, status=1)
    assert "brewctl inbox replay" in terminal.run("brewctl outbox replay", status=2)
    terminal.run(f"brewctl inbox resume --of right; {WAIT}")
    assert (services.applied.count("left"), services.applied.count("right")) == (HOPS // 2, HOPS)

    rename = "brewctl inbox rename right-2 --of right"
    terminal.run(f"brewctl inbox pause --of right; {rename}")
    dev.await_output("was renamed to `right-2`")
    assert "already renamed" in terminal.run(rename)
    assert dev.press_ctrl_c() == 130

    assert "right waits: `right` was renamed" in terminal.run(f"{services.command()} -- true")

    services.start("right-2")
    services.serve_ball()
    terminal.run(f"brewctl inbox resume --of right-2; {WAIT}")
    assert services.applied.count("right-2") == HOPS // 2


def test_dev_starts_on_an_unfinished_replay_or_rename(services: Services, terminal: Terminal) -> None:
    dev = services.start(options="--watch audit")
    services.serve_ball(HOPS)
    until("the event", lambda: services.applied == ["right"])
    terminal.run("brewctl inbox pause --of right")
    terminal.run(f"! FAILPOINTS=replay-started=return {REPLAY}")
    terminal.run("! FAILPOINTS=rename-started=return brewctl inbox rename audit-2 --of audit")
    dev.press_ctrl_c()

    dev = services.start(options="--watch audit")
    assert "right waits: a replay" in dev.output() and "audit waits: the rename" in dev.output()
    for change in ["replay", "rename"]:
        terminal.run(advice(dev.output(), f"brewctl inbox {change}"))
    terminal.run("brewctl inbox resume --of right")
    until("the replayed event", lambda: services.applied == ["right", "right"])

    terminal.run("brewctl inbox pause --of right")
    terminal.run("! FAILPOINTS=rename-started=return brewctl inbox rename right-2 --of right")
    dev.press_ctrl_c()

    dev = services.start("right-2", "--watch audit")
    assert "right-2 waits: the rename" in dev.output() and "audit waits: `audit` was renamed" in dev.output()
    terminal.run(advice(dev.output(), "brewctl inbox rename right-2"))
    terminal.run("brewctl inbox resume --of right-2")
    services.serve_ball(HOPS)
    until("the next event", lambda: services.applied == ["right", "right", "right-2"])
    with services.connect("right") as db:
        assert db.execute("select consumer from brew.inbox_watches").fetchall() == [("audit-2",)]
