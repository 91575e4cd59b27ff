"""Tests `brewctl dev`. The manual's suite covers its usual path, with and without Docker."""

import json
import os
import pty
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from harness.application import TOKEN, Application
from harness.installation import PROGRAMS, until
from harness.terminal import Terminal

# A server that ignores SIGTERM, behind a wrapper that does not forward signals.
STUBBORN = """sh -c '(trap "" TERM; echo stubborn; exec sleep 600) & wait'"""


def use_servers(terminal: Terminal, app: Application) -> str:
    """Returns the command that serves `app`."""
    terminal.environment |= {name: app.environment[name] for name in ["DATABASE_URL", "KAFKA_BROKERS"]}
    return f"brewctl dev --topic {app.name} --handler {app.name}={app.handler_url}"


def test_data_and_addresses_survive_until_a_reset(terminal: Terminal) -> None:
    dev = terminal.start_dev(f"brewctl dev --topic ratings -- {STUBBORN}")
    dev.await_output("stubborn")
    variables = terminal.run("cat .brew/dev.env")
    terminal.run('. .brew/dev.env; psql "$DATABASE_URL" -c "create table kept ()"')
    assert "already running" in terminal.run("brewctl dev --reset", status=1)

    dev.child.send_signal(signal.SIGHUP)
    assert dev.child.wait(60) == 130
    assert dev.survivors() == []

    unset = "unset DATABASE_URL KAFKA_BROKERS; brewctl"
    for command in ["outbox wait", "inbox status"]:
        assert "no database is known" in terminal.run(f"{unset} {command}", status=1)
    assert "is a copy of" in terminal.run("cp -a . ../copy; cd ../copy; brewctl dev --reset", status=1)
    terminal.run('mv "$PWD" ../renamed; cd ../renamed')

    # This terminal now has the stopped servers' addresses in its variables.
    read = """sh -c 'psql "$DATABASE_URL" -c "table kept"'"""
    terminal.run(f"brewctl dev --topic ratings -- {read}")
    assert "does not exist" in terminal.run(f"brewctl dev --reset --topic ratings -- {read}", status=1)
    assert terminal.run("cat .brew/dev.env") == variables


def test_next_start_stops_what_a_killed_run_has_left(terminal: Terminal) -> None:
    killed = terminal.start_dev("brewctl dev --topic ratings --handler http://127.0.0.1:1 -- sleep 600")
    until("the application", lambda: any(line.endswith(" sleep 600") for line in killed.survivors()))
    killed.child.kill()
    killed.child.wait()

    terminal.run("brewctl dev --topic ratings -- true")

    assert killed.survivors() == []


def test_ctrl_c_during_the_start_leaves_nothing(terminal: Terminal) -> None:
    terminal.callback(terminal.run, "brewctl dev --reset")
    dev = terminal.start("brewctl dev --topic ratings")
    dev.await_output("starting Apache Kafka")

    dev.press_ctrl_c()

    assert dev.survivors() == []


def test_reset_keeps_the_data_of_given_servers(app: Application, terminal: Terminal) -> None:
    command = use_servers(terminal, app)
    app.serve(app.apply)
    app.append(1, 3)
    assert "pass --yes" in terminal.run(f"{command} -- true", status=1)
    terminal.run(f"{command} --yes -- brewctl outbox wait")

    output = terminal.run(f"{command} --reset -- brewctl outbox wait")

    assert "keep their data" in output
    assert (len(app.applied()), app.stored_offsets(), len(app.requests)) == (3, 3, 3)
    assert app.status()["gaps"] == []
    assert "DATABASE_URL" not in terminal.run("cat .brew/dev.env")


def stored_cluster(app: Application) -> object:
    return app.sql("select kafka_cluster from outbox_control")


def count_pending(app: Application) -> object:
    return app.sql("select count(*) from outbox where published_at is null")


def publish_an_event(app: Application, terminal: Terminal, command: str) -> None:
    dev = terminal.start_dev(command)
    app.sql(f"select outbox_append('ann', '{app.name}', '1')")
    until("the outbox to be published", lambda: count_pending(app) == 0)
    dev.press_ctrl_c()


def test_shared_database_behind_a_tunnel_needs_consent(app: Application, terminal: Terminal) -> None:
    terminal.callback(terminal.run, "brewctl dev --reset")
    terminal.environment["DATABASE_URL"] = app.url
    dev = f"brewctl dev --topic {app.name}"
    app.append(1, 1)
    app.run("outbox-publisher --exit-when-drained")
    real_cluster = stored_cluster(app)
    app.append(2, 3)

    refusal = terminal.run(f"{dev} -- true", status=1)
    own_cluster = terminal.run("cat .brew/dev.cluster")
    assert f"belongs to the Kafka cluster {real_cluster}" in refusal and own_cluster in refusal

    # An outbox of version 1.6.0 has no cluster.
    app.sql("update outbox_control set kafka_cluster = null")
    assert "pass --yes" in terminal.run(f"{dev} -- true", status=1)
    assert (stored_cluster(app), count_pending(app)) == (None, 2)

    publish_an_event(app, terminal, f"{dev} --yes")
    publish_an_event(app, terminal, f"{dev} --reset")
    assert stored_cluster(app) == own_cluster


def test_old_folder_and_another_broker_need_no_operator(app: Application, terminal: Terminal) -> None:
    terminal.environment["DATABASE_URL"] = app.url
    dev = f"brewctl dev --topic {app.name}"
    publish_an_event(app, terminal, dev)

    # Version 1.6.0 stored no id in the folder or in the outbox, and its broker had another one.
    folder = Path(terminal.run("pwd").strip(), ".brew")
    (folder / "dev.cluster").unlink()
    state = json.loads((folder / "application/state.json").read_text())
    del state["cluster_id"]
    (folder / "application/state.json").write_text(json.dumps(state))
    app.sql("update outbox_control set kafka_cluster = null")

    publish_an_event(app, terminal, dev)
    assert stored_cluster(app) == terminal.run("cat .brew/dev.cluster")

    publish_an_event(app, terminal, f"env KAFKA_BROKERS={app.environment['KAFKA_BROKERS']} {dev}")
    assert stored_cluster(app) == app.admin.list_topics(timeout=30).cluster_id


def test_command_gets_a_plain_url_and_sets_the_exit_code(app: Application, terminal: Terminal) -> None:
    command = use_servers(terminal, app)
    terminal.environment["DATABASE_URL"] += "?schema=brew"
    # These must not lead Brew's programs to another database.
    terminal.environment |= {"BREW__SOURCES__OTHER__URL": app.url, "BREW__DATABASE__URL": app.url}
    append = f"select brew.outbox_append('a', '{app.name}', '{{}}')"
    script = f'psql "$DATABASE_URL" -c "{append}" && brewctl outbox wait && exit 7'
    accept = "select brew.inbox_accept(%s, %s)"
    app.serve(lambda request: 204 if app.database.execute(accept, (app.name, request.headers["ce-id"])) else 500)

    terminal.run(f"{command} -- sh -c {shlex.quote(script)}", status=7)

    assert app.sql("select count(*) from brew.processed_outbox_ids") == 1
    assert app.sql("select count(*) from public.inbox_consumers") == 0


def test_commands_find_the_schema_if_the_given_url_has_a_query(app: Application, terminal: Terminal) -> None:
    command = use_servers(terminal, app)
    terminal.environment["DATABASE_URL"] += "?sslmode=disable"
    app.serve(app.apply)

    terminal.run(f"{command} --schema brew -- sh -c 'brewctl doctor && brewctl inbox pause'")

    assert app.sql("select is_paused from brew.inbox_consumers")


def test_schema_is_shared_with_the_applications_migration(terminal: Terminal) -> None:
    assert "--schema" in terminal.run("brewctl dev --topic ratings --schema 'tenant_*'", status=2)
    dev = terminal.start_dev("brewctl dev --topic ratings --schema events --handler http://127.0.0.1:1")
    psql = 'psql "$DATABASE_URL" -Atq -v ON_ERROR_STOP=1'
    script = "DATABASE_URL='postgres://localhost/app?schema=events' outbox-publisher migrate --sql --inbox --name app"

    terminal.run(f". .brew/dev.env; {script} | {psql} --single-transaction")
    terminal.run("brewctl outbox wait")
    terminal.run(f"""{psql} -c "select events.outbox_append('ann', 'ratings', '1')" """)

    dev.await_output("app <- ratings ann")
    assert terminal.run(f"""{psql} -c "select schemaname from pg_tables where tablename = 'outbox'" """) == "events\n"
    assert "found 1 event(s)" in terminal.run("brewctl outbox find ann")
    terminal.run("outbox-publisher doctor; brewctl outbox status; brewctl dlq list; brewctl inbox pause")
    assert "app: is paused" in terminal.run("brewctl outbox wait", status=1)


def test_application_sees_only_its_own_schema_unless_its_folder_is_older(terminal: Terminal) -> None:
    dev = terminal.start_dev("brewctl dev --topic ratings --schema brew")
    append = """psql "$DATABASE_URL" -c "select outbox_append('ann', 'ratings', '1')" """
    assert "does not exist" in terminal.run(f". .brew/dev.env; {append}", status=1)

    terminal.run('. .brew/dev.env; psql "$DATABASE_URL" -c "alter database app set search_path = public, brew"')
    dev.press_ctrl_c()

    output = terminal.run(f"brewctl dev --topic ratings --schema brew -- sh -c {shlex.quote(append)}")
    assert "may work only here" in output


def test_commands_fall_back_to_the_running_servers(app: Application, terminal: Terminal) -> None:
    terminal.start_dev("brewctl dev --topic ratings --schema brew --handler http://127.0.0.1:1")

    for command in ["doctor", "outbox wait", "dlq list", "inbox pause", "topics --topic b", "end-offsets --topic b"]:
        terminal.run(f"brewctl {command}")
    assert "created" not in terminal.run("brewctl migrate --inbox")
    assert "pause" in terminal.run("brewctl audit")

    for variable in ["DATABASE_URL", "BREW_OUTBOX_URL"]:
        assert app.name in terminal.run(f"{variable}={app.url} brewctl outbox status")
    assert "Kafka's address is unknown" in terminal.run(f"brewctl dlq list --url {app.url}", status=1)
    assert app.name in terminal.run(f". .brew/dev.env; DATABASE_URL={app.url} brewctl outbox status")


def test_each_delivery_prints_one_line(app: Application, terminal: Terminal) -> None:
    statuses = {b"a1": 500, b"b\x1b\n1": 422}
    app.serve(lambda request: statuses.get(request.body) or app.apply(request))
    terminal.environment["BREW__HANDLER__TOKEN"] = TOKEN
    dev = terminal.start_dev(use_servers(terminal, app))
    app.producer.produce(app.name, b"b\x1b\n1", b"b\x1b\n", headers=[("event-id", "b1"), ("event-type", "rated")])
    app.send("a1")

    dev.await_output(f"{app.name} b rated: the handler answered 422 Unprocessable Entity: out of milk")
    dev.await_output(f"{app.name} a unknown: the handler answered 500 Internal Server Error: out of milk")
    del statuses[b"a1"]
    dev.await_output(f"{app.name} a unknown: the handler answered 204 No Content (")

    assert dev.output().count(f"{app.name} <- ") == len(app.requests)
    assert f"parked until `brewctl inbox redrive --all --of {app.name}`" in dev.output()
    assert app.requests[0].headers["authorization"] == f"Bearer {TOKEN}"
    assert TOKEN not in dev.output() + terminal.run("cat .brew/dev.env")


def test_warnings_are_plain_text_outside_a_terminal(app: Application, terminal: Terminal) -> None:
    dev = terminal.start_dev(use_servers(terminal, app))

    app.sql("select outbox_append('a', 'misspelt', '{}')")
    dev.await_output("misspelt")

    assert " WARN " in dev.output()
    assert '"level"' not in dev.output()
    assert "\x1b" not in dev.output()


def test_remote_server_needs_consent(terminal: Terminal) -> None:
    terminal.environment["DATABASE_URL"] = "postgres://me:hunter2@db.invalid/app"
    assert "lost to a local Kafka" in terminal.run("brewctl dev --topic ratings --yes", status=1)

    terminal.environment["KAFKA_BROKERS"] = "127.0.0.1:1"
    output = terminal.run("brewctl dev --topic ratings", status=1)
    assert "db.invalid" in output and "--yes" in output and "hunter2" not in output

    keyboard, stdin = pty.openpty()
    terminal.callback(os.close, keyboard)
    terminal.callback(os.close, stdin)
    os.write(keyboard, b"\n")
    declined = subprocess.run(
        [PROGRAMS / "brew", "dev", "--topic", "ratings"],
        cwd=terminal.run("pwd").strip(),
        env=terminal.environment,
        stdin=stdin,
        capture_output=True,
        text=True,
        check=False,
    )
    assert declined.returncode == 1 and "nothing was changed" in declined.stderr
    terminal.run("test ! -e .brew/application")


def test_failing_program_ends_the_run(app: Application, terminal: Terminal) -> None:
    command = use_servers(terminal, app)

    assert "--batch must be at most" in terminal.run(f"{command} --batch 5000", status=1)
    assert "failed to start no-such-program" in terminal.run(f"{command} -- no-such-program", status=1)
    assert "exit status: 3" in terminal.run(f"{command} -- {sys.executable} -c 'exit(3)'", status=3)
