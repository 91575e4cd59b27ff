"""Runs the manual's procedures from their Markdown, with the production page's roles.

The superuser only does what a hosting provider does. CONDA_POSTGRES has a folder for each version of Postgres.
"""

import json
import os
import re
import secrets
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event
from typing import Any

import psycopg
import pytest

from harness.installation import page, until
from harness.markdown import ROOT, steps
from harness.network import HOST
from harness.postgres_server import Postgres, postgres_program
from harness.processes import Supervisor
from harness.terminal import Foreground, Terminal, install_programs

PRODUCTION = "docs/outbox/production.md"
[ROLES] = (step.script for step in steps(PRODUCTION, "Create the roles and the tokens"))
INSTALL, START = (step.script for step in steps(PRODUCTION, "Without Kubernetes"))
[CHANGE_ROLES] = steps("CHANGELOG.md", "1.5.0")
[SET_UP_CDC] = steps("docs/operations/modes.md", "Change data capture")
DUMP, RESTORE = steps("docs/operations/recovery.md", "Restore a database")[-3:-1]
[ACCEPT_GAP] = (step for step in steps("docs/outbox/replace-debezium.md") if "accept-gap" in step.script)
[UNINSTALL] = steps("docs/operations/uninstall.md", "The schema `brew`")
[IAM_LOGINS] = re.findall(r"```sql\n(.*?)```", (ROOT / "docs/operations/hosted.md").read_text(), re.DOTALL)

# What the production page of version 1.4.0 ran after it had created the logins.
RELEASED_GRANTS = """<<'SQL'
grant create on database :"DBNAME" to brew_owner;
grant brew_publisher to brew_owner, brew_operator;
grant create on schema public to app;
SQL
"""
# The down files of the migrations that version 1.4.0 lacks, newest first.
NEW_MIGRATIONS = [
    file
    for part, first in [("outbox", "0031"), ("inbox", "0011")]
    for file in sorted(ROOT.glob(f"crates/{part}/migrations/*.down.sql"), reverse=True)
    if file.name > first
]
APPLICATION = "127.0.0.1:8000"
CONNECTOR = """
plugin.name=pgoutput
table.include.list=public.events
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
transforms=outbox
transforms.outbox.type=io.debezium.transforms.outbox.EventRouter
"""


class Site:
    """A hosted database, and the terminal of its administrator."""

    def __init__(self, terminal: Terminal, server: Postgres, data: Path) -> None:
        self.terminal = terminal
        self.server = server
        self.data = data
        self.programs: list[Foreground] = []
        self.keys: list[str] = []

        password = secrets.token_hex(16)
        self.as_provider(f"create role admin login createrole password '{password}'", "postgres")
        self.as_provider("create role rds_iam", "postgres")
        self.as_provider("create database app owner admin", "postgres")
        self.give_iam_tokens([])

        terminal.environment |= {
            "KAFKA_BROKERS": os.environ["BREW_TEST_KAFKA"],
            "DATABASE_CA": os.devnull,
            "DATABASE": f"{HOST}:{server.port}/app?sslmode=disable",
            "ADMIN_URL": f"postgres://admin:{password}@{HOST}:{server.port}/app",
            "BREW__ADMIN__ADDRESS": f"{HOST}:0",
        }

    def run(self, script: str, status: int = 0) -> str:
        return self.terminal.run(script, status)

    def as_provider(self, sql: str, database: str = "app") -> list[Any]:
        """Returns the first column."""
        with psycopg.connect(self.server.url, dbname=database, autocommit=True) as connection:
            cursor = connection.execute(sql.encode())
            return [row[0] for row in cursor] if cursor.description else []

    def give_iam_tokens(self, logins: list[str]) -> None:
        """As on RDS, no member of rds_iam can log in with a password. `trust` stands in for a token."""
        rules = [f"host all {','.join(['postgres', *logins])} all trust", "host all +rds_iam all reject"]
        (self.data / "pg_hba.conf").write_text("\n".join([*rules, "host all all all scram-sha-256\n"]))
        self.as_provider("select pg_reload_conf()", "postgres")

    def create_roles(self, script: str) -> None:
        self.run(script)
        self.run("""for role in owner publisher receiver operator; do export ${role^^}_URL=$(<secrets/brew-$role); done
                    export BREW__HANDLER__TOKEN=$(<secrets/handler-token)""")

    def start(self) -> None:
        application = f'DATABASE_URL="$(<secrets/app)" {sys.executable} {ROOT}/docs/quickstart/app.py'
        self.programs = [self.terminal.start(f"env {line}") for line in [application, *START.splitlines()]]
        until("the application", lambda: page(APPLICATION, "/"))

    def stop(self) -> None:
        for program in reversed(self.programs):
            program.press_ctrl_c()

    def rate(self) -> str:
        key = secrets.token_hex(8)
        rating = json.dumps({"id": key, "customer": key, "stars": 5})
        curl = ["curl", "-sS", "--fail-with-body", "--noproxy", "*", f"http://{APPLICATION}/ratings", "--json", rating]
        subprocess.run(curl, check=True, stdout=subprocess.DEVNULL)
        self.keys.append(key)
        return key

    @contextmanager
    def beside_a_writer(self) -> Iterator[None]:
        done = Event()

        def write() -> None:
            while not done.wait(0.2):
                self.rate()

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                done.set()
            writer.result()

    def follow_one_event(self) -> None:
        self.run(f"""DATABASE_URL="$OPERATOR_URL" brewctl outbox find {self.rate()} --applied-by app
                     DATABASE_URL="$PUBLISHER_URL" outbox-publisher doctor""")

    def assert_each_rating_was_applied_once(self) -> None:
        self.run('DATABASE_URL="$OPERATOR_URL" brewctl outbox wait --timeout 2m')
        applied = self.as_provider("select customer from points")
        assert [key for key in self.keys if applied.count(key) != 1] == []


@pytest.fixture(params=["15", "18"])
def site(request: pytest.FixtureRequest, logs: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setenv("BREW_POSTGRES_BIN", f"{os.environ['CONDA_POSTGRES']}/{request.param}/bin")
    with hosted_site(logs) as hosted:
        yield hosted


@contextmanager
def hosted_site(logs: Path) -> Iterator[Site]:
    with TemporaryDirectory(prefix="brew-procedures-") as name, closing(Supervisor(logs)) as supervisor:
        folder = Path(name)
        # Postgres may run as another user.
        folder.chmod(0o711)
        (folder / "data").mkdir()
        (folder / "home/secrets").mkdir(parents=True)

        tools = install_programs(folder / "bin")
        for program in ["psql", "pg_dump", "pg_restore"]:
            (tools / program).symlink_to(postgres_program(program))
        # The page only runs `kubectl create secret generic NAME`.
        (tools / "kubectl").write_text('#!/bin/sh\ncat >"secrets/$4"\n')
        (tools / "kubectl").chmod(0o755)

        server = Postgres(supervisor, "postgres", folder / "data")
        with Terminal(folder / "home", tools, logs) as terminal:
            yield Site(terminal, server, folder / "data")


def use_iam_for_the_publisher(site: Site) -> None:
    site.as_provider("grant rds_iam to brew_publisher")
    affected = site.as_provider(IAM_LOGINS)
    assert set(affected) - {"admin"} == {"brew_publisher"}
    site.give_iam_tokens(affected)


def upgrade(site: Site) -> None:
    """Reverts the newest migrations first."""
    files = " ".join(map(str, NEW_MIGRATIONS))
    forget = "delete from outbox_migrations where version ~ '^(outbox_00(3[1-9]|[4-9])|inbox_00(1[1-9]|[2-9]))'"
    site.run(f"""(echo "set search_path = brew; {forget};"; cat {files}) | psql "$ADMIN_URL" -1 -v ON_ERROR_STOP=1""")

    assert f"applied {len(NEW_MIGRATIONS)} migration(s)" in site.run(INSTALL)
    site.run('DATABASE_URL="$OPERATOR_URL" brewctl inbox status')
    site.follow_one_event()


def set_up_cdc(site: Site) -> None:
    site.as_provider("alter role brew_publisher replication")
    refusal = site.run('DATABASE_URL="$PUBLISHER_URL" outbox-publisher setup-cdc', status=1)
    assert "the login of `migrate`" in refusal
    assert refusal.partition("run: ")[2].splitlines()[0] in SET_UP_CDC.script

    site.run(SET_UP_CDC.script)
    until("the stream", lambda: site.as_provider("select 1 from brew.outbox_shard where streamed"))
    site.follow_one_event()

    assert "use the publisher's login" in site.run('DATABASE_URL="$OWNER_URL" outbox-publisher setup-cdc', status=1)
    assert "ALTER ROLE" not in site.run('DATABASE_URL="$OPERATOR_URL" brewctl doctor')
    reachable = "select rolname from pg_roles where rolreplication and pg_has_role('brew_operator', oid, 'member')"
    assert site.as_provider(reachable) == []

    # The running stream survives this, but the next one could not start.
    site.as_provider("alter role brew_publisher noreplication")
    assert "lacks the REPLICATION" in site.run('DATABASE_URL="$PUBLISHER_URL" outbox-publisher doctor', status=1)
    site.as_provider("alter role brew_publisher replication")


def add_a_bridge(site: Site) -> None:
    site.run("""psql "$ADMIN_URL" -c 'grant app to brew_owner'
                psql "$(<secrets/app)" -c 'create table old_outbox (id serial primary key, key text, payload jsonb)'
                DATABASE_URL="$OWNER_URL" outbox-publisher bridge --table public.old_outbox \\
                    --key key --topic "'ratings'" --payload payload""")


def restore_into_a_new_database(site: Site) -> None:
    site.as_provider("create database copy owner admin")
    grants = "\n".join(line for line in ROLES.splitlines() if line.startswith("grant create"))
    site.run(f"""(
        ADMIN_URL=${{ADMIN_URL%/app}}/copy
        OWNER_URL=${{OWNER_URL/\\/app?//copy?}}
        psql "$ADMIN_URL" -v ON_ERROR_STOP=1 <<'SQL'\n{grants}\nSQL\n{RESTORE.script}{INSTALL})""")

    assert site.as_provider("select count(*) > 0 from brew.outbox", "copy") == [True]
    site.as_provider("drop database copy")


def dump_and_restore(site: Site) -> None:
    with site.beside_a_writer():
        site.run(DUMP.script)
        site.follow_one_event()
    site.assert_each_rating_was_applied_once()
    site.stop()

    restore_into_a_new_database(site)
    site.run(RESTORE.script)
    assert "the schema is up to date" in site.run(INSTALL)
    assert site.as_provider("select nspowner::regrole::text from pg_namespace where nspname = 'brew'") == ["brew_owner"]
    assert site.as_provider("select has_schema_privilege('app', 'brew', 'create')") == [False]

    site.start()
    site.follow_one_event()
    site.assert_each_rating_was_applied_once()


def drop_connectors_slot(site: Site) -> None:
    drop = "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = 'debezium'"
    until("the slot to be free", lambda: site.as_provider(f"{drop} and not active"))


def accept_a_gap(site: Site) -> None:
    """The provider's slot stands in for Debezium's."""
    columns = "id uuid default gen_random_uuid(), aggregatetype text, aggregateid text, payload jsonb"
    site.run(f"""psql "$ADMIN_URL" -c 'create table events ({columns})'
                 psql "$ADMIN_URL" -c 'create publication dbz_publication for table events'
                 echo '{CONNECTOR}' >connector.properties""")
    site.as_provider("select pg_create_logical_replication_slot('debezium', 'pgoutput')")

    urls = "for url in OWNER_URL PUBLISHER_URL OPERATOR_URL; do export $url=${!url}_debezium; done"
    publisher = 'DATABASE_URL="$PUBLISHER_URL" outbox-publisher --debezium connector.properties --exit-when-drained'
    site.run(f"""({urls}
        brewctl migrate --url "$OWNER_URL" --debezium connector.properties --publisher-role brew_outbox
        brewctl topics --topic outbox.event.rating
        {publisher})""")
    drop_connectors_slot(site)

    refusal = site.run(f"({urls}; {ACCEPT_GAP.script.replace('PUBLISHER_URL', 'OPERATOR_URL')})", status=1)
    assert "the publisher's login" in refusal and "ALTER ROLE" not in refusal
    assert "accepted: the slot debezium is missing" in site.run(f"({urls}; {ACCEPT_GAP.script})")

    site.as_provider("insert into events (aggregatetype, aggregateid, payload) values ('rating', 'a', '1')")
    assert "topic=outbox.event.rating" in site.run(f"({urls}; {publisher} --print-records)")

    drop_connectors_slot(site)
    site.run("""psql "$ADMIN_URL" -c 'drop schema brew_debezium cascade'""")


def uninstall(site: Site) -> None:
    site.stop()
    site.run(UNINSTALL.script)

    leftovers = """select rolname from pg_roles where rolname ~ '^brew'
                   union all select nspname from pg_namespace where nspname ~ '^brew'
                   union all select pubname from pg_publication where pubname ~ '^brew'
                   union all select slot_name from pg_replication_slots"""
    assert site.as_provider(leftovers) == []
    assert site.as_provider("select count(*) > 0 from ratings") == [True]


def run_all_procedures(site: Site) -> None:
    use_iam_for_the_publisher(site)
    with site.beside_a_writer():
        upgrade(site)
        set_up_cdc(site)
        add_a_bridge(site)
    dump_and_restore(site)
    accept_a_gap(site)
    uninstall(site)


def test_new_installation(site: Site) -> None:
    site.create_roles(ROLES)
    site.run(INSTALL)
    site.start()
    site.follow_one_event()

    run_all_procedures(site)


def test_installation_with_the_released_roles(site: Site) -> None:
    site.create_roles(re.sub(r"<<'SQL'\n.*?^SQL\n", RELEASED_GRANTS, ROLES, flags=re.DOTALL | re.MULTILINE))
    site.run(INSTALL.replace("brew_outbox", "brew_publisher"))
    site.start()
    site.follow_one_event()
    assert "permission denied" in site.run(DUMP.script, status=1)

    with site.beside_a_writer():
        site.run("export PUBLISHER_PASSWORD=$(sed -E 's/.*:(.*)@.*/\\1/' secrets/brew-publisher)")
        site.run(CHANGE_ROLES.script)
        site.follow_one_event()
    site.stop()
    site.start()

    run_all_procedures(site)
