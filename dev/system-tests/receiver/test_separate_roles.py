"""Runs the production page's commands for a host without Kubernetes."""

import re
from pathlib import Path

import psycopg
import pytest

from harness.application import Application, Request
from harness.installation import until
from harness.markdown import steps
from harness.terminal import Terminal, install_programs

JOBS = ["owner", "publisher", "receiver", "operator"]


def test_each_role_can_do_only_its_own_job(app: Application, logs: Path, tmp_path: Path) -> None:
    name = app.name
    app.sql(f"drop schema public cascade; create role {name} login password 'p'")
    for job in JOBS:
        app.sql(f"create role {name}_{job} login password 'p'")
    app.sql(f"""create role {name}_outbox; grant {name}_outbox to {name}_owner, {name}_publisher, {name}_operator;
                alter role {name}_publisher set role = {name}_outbox;
                grant create on database {name} to {name}_owner;
                alter default privileges for role {name}_owner revoke execute on functions from public""")
    urls = {f"{job.upper()}_URL": f"{app.url}?schema=brew&user={name}_{job}&password=p" for job in JOBS}
    terminal = app.enter_context(Terminal(tmp_path, install_programs(tmp_path / "bin"), logs))
    terminal.environment |= app.environment | urls | {"DATABASE_URL": urls["OPERATOR_URL"]}

    # Other tests share the servers, so the page's names must change.
    prepare, programs = (
        re.sub(r"(?<= )(app\b|ratings\b|brew(?=_))", name, step.script).replace(":8000", f":{app.port}")
        for step in steps("docs/outbox/production.md", "Without Kubernetes")
    )
    terminal.run(prepare * 2)
    for program in programs.splitlines():
        terminal.start(f"env {program}")
    database = app.enter_context(psycopg.connect(app.url, user=name, password="p", autocommit=True))

    def handle(request: Request) -> int:
        if request.body == b"0":
            return 422
        database.execute("select brew.inbox_accept(%s, %s)", [name, request.headers["ce-id"]])
        return 204

    app.serve(handle)
    database.execute("select brew.outbox_append('a', %s, to_jsonb(n)) from generate_series(0, 1) n", [name])
    database.execute("select brew.outbox_cancel('none')")
    until("the parked event", lambda: app.sql("select count(dead_letter_offset) from brew.inbox_waiting"))

    terminal.run(f"brewctl dlq list; brewctl inbox discard --key a --why test; brewctl outbox find a --applied-by {name}")
    terminal.run("brewctl doctor; brewctl outbox verify; brewctl outbox pause; brewctl inbox pause; brewctl audit")
    for statement in ["select payload from brew.outbox", "delete from brew.processed_outbox_ids"]:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            database.execute(statement.encode())
    assert "does not exist" in terminal.run('brewctl migrate --url "$OWNER_URL" --app-role nobody', status=1)
    terminal.run(f"brewctl migrate --receiver-role {name}", status=1)
