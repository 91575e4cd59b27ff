"""Checks the database roles of docs/shop/security.md on a real Postgres server.

BREW_TEST_POSTGRES is a superuser's URL, and BREW_TEST_KAFKA lists the brokers. The tests create and drop the shop's
roles and databases, so they refuse a server that already has any of them.
"""

import os
import re
import secrets
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from threading import Event
from urllib.parse import urlsplit

import pytest

ROOT = Path(__file__).resolve().parents[3]
SCRIPTS = ROOT / "deploy/postgres"
PASSWORD = secrets.token_hex(16)

ORDERS, INVENTORY, PAYMENTS = SERVICES = ("order_service", "inventory_service", "payment_service")
GATEWAY = "payment_gateway"
OWNER = "order_service_owner"
PUBLISHER = "outbox_publisher"
TOOLS = "brew_tools"
SUPERUSER = ""
ADMIN = "hosted_admin"
OUTSIDER = "outsider"
WRITER = "named_writer"
DATABASES = (*SERVICES, GATEWAY)
ROLES = [service + suffix for service, suffix in product(SERVICES, ("", "_owner", "_outbox"))]
ROLES += [GATEWAY, PUBLISHER, TOOLS, OUTSIDER, WRITER, ADMIN]

# SQLSTATE codes.
OK = "00000"
DENIED = "42501"

TABLE_OPERATIONS = {
    "select": "select * from {name} limit 0",
    "insert": "explain insert into {name} default values",
    "update": "update {name} set {column} = default where false",
    "delete": "delete from {name} where false",
    "truncate": "truncate {name} cascade",
    "alter": "alter table {name} alter {column} set statistics 10",
    "trigger": "create trigger t before update on {name} execute function suppress_redundant_updates_trigger()",
    "drop": "drop table {name} cascade",
}
NONE: set[str] = set()
READ = {"select"}
APPEND = {"select", "insert"}
DML = {"select", "insert", "update", "delete"}
ALL = set(TABLE_OPERATIONS)

# Each table has the service's operations, then the publisher's. brew_tools has both sets, and the owner has ALL.
SHARED_TABLES = {
    "outbox": (APPEND, ALL),
    "outbox_YYYYMMDD": (NONE, ALL),
    "outbox_default": (NONE, ALL),
    "outbox_blocked": (READ, ALL),
    "outbox_bound": (READ, ALL),
    "outbox_recalled": (READ, ALL),
    "outbox_control": (READ, ALL),
    "outbox_decisions": (NONE, ALL),
    "outbox_lane": (NONE, ALL),
    "outbox_prunes": (NONE, ALL),
    "outbox_replicas": (READ, ALL),
    "outbox_shard": (NONE, ALL),
    "outbox_stream": (NONE, ALL),
    "outbox_timers": (NONE, ALL),
    "outbox_topics": (READ, ALL),
    "seaql_migrations": (READ, READ),
    "dead_letter_decisions": (APPEND, NONE),
    "dead_letter_waits": (DML, NONE),
    "processed_outbox_ids": (DML, NONE),
    "inbox_consumers": (DML, NONE),
    "inbox_decisions": (APPEND, NONE),
    "inbox_offsets": (DML, NONE),
    "inbox_waiting": (DML, NONE),
    "inbox_watches": (DML, NONE),
    "inbox_cursors": (DML, NONE),
    "inbox_missing": (DML, NONE),
    "inbox_replays": (DML, NONE),
    "inbox_replayed": (DML, NONE),
    "inbox_renames": (DML, NONE),
    "recovered_events": (DML, NONE),
    "restore_check": (DML, NONE),
    "restore_findings": (DML, NONE),
}
BUSINESS_TABLES = {
    ORDERS: (
        "menu",
        "orders",
        "order_lines",
        "order_history",
        "order_numbering",
        "pipeline_probe",
        "deadline_extensions",
    ),
    INVENTORY: ("stock", "stock_corrections", "restocks", "reservations", "reservation_lines"),
    PAYMENTS: ("payments", "gateway_calls"),
}

# Statements in order_service, and the roles besides the owner that may run them.
STATEMENTS: dict[str, set[str]] = {
    "create table extra ()": {PUBLISHER, TOOLS},
    "create temporary table extra ()": set(),
    "create schema extra": set(),
    "create publication extra": set(),
    "alter publication brew_outbox add table orders": set(),
    "drop publication brew_outbox": {PUBLISHER, TOOLS},
    "drop function outbox_append": set(),
    "drop function outbox_binary_enabled": {PUBLISHER, TOOLS},
    "select outbox_alter('add column extra int')": {PUBLISHER, TOOLS},
    "set local role order_service_owner": set(),
    "set local role order_service_outbox": {PUBLISHER, TOOLS},
    "set local role none; select from orders": {ORDERS, TOOLS},
    "select outbox_append('a', 'roles', '{}'), outbox_binary_enabled()": {ORDERS, PUBLISHER, TOOLS},
    # The restore check runs these after data loss.
    "select setval('outbox_id_seq', last_value + 1) from outbox_id_seq": {ORDERS, PUBLISHER, TOOLS},
    "lock table order_numbering in exclusive mode; select skip_order_numbers()": {ORDERS, TOOLS},
}

APPEND_EVENT = "select outbox_append('a', 'roles', '{}')"
DRAINED = "not exists (select from outbox where published_at is null)"


class CommandError(AssertionError):
    """A program exited with a non-zero status."""


def url(role: str, database: str) -> str:
    parts = urlsplit(os.environ["BREW_TEST_POSTGRES"])
    if role != SUPERUSER:
        parts = parts._replace(netloc=f"{role}:{PASSWORD}@{parts.netloc.rpartition('@')[2]}")
    return parts._replace(path=f"/{database}").geturl()


def program(name: str) -> str:
    return str(Path(os.environ["BREW_BIN"]) / name.replace("_", "-"))


def run(command: list[str], env: dict[str, str] | None = None, stdin: str = "") -> str:
    done = subprocess.run(
        command,
        env=os.environ | (env or {}),
        input=stdin,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    if done.returncode != 0:
        raise CommandError(f"{command[0]} failed: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def psql(role: str, database: str) -> list[str]:
    return ["psql", "-XqAtw", "-v", "ON_ERROR_STOP=1", "-d", url(role, database)]


def sql(role: str, database: str, text: str) -> str:
    return run(psql(role, database), stdin=text)


def run_script(name: str, role: str = ADMIN, database: str = "postgres", **overrides: str) -> None:
    passwords = {f"{one.upper()}_PASSWORD": PASSWORD for one in ROLES}
    run([*psql(role, database), "-f", str(SCRIPTS / name)], passwords | overrides)


def sqlstates(role: str, database: str, statements: list[str]) -> dict[str, str]:
    """Runs each statement, rolls it back, and returns its SQLSTATE."""
    script = "\\set ON_ERROR_STOP off\n\\o /dev/null\n"
    for statement in statements:
        script += "begin;\n" + statement.replace(";", "\\;") + ";\n\\echo :SQLSTATE\nrollback;\n"
    return dict(zip(statements, sql(role, database, script).splitlines(), strict=True))


def migrate(service: str) -> None:
    command = [program(service), "migrate", "--service-role", service, "--outbox-role", f"{service}_outbox"]
    run(command, {"BREW__DATABASE__URL": url(f"{service}_owner", service)})


def grant_roles(service_role: str = ORDERS) -> None:
    """Runs grant_roles.sql once in order_service, without the retries of `migrate`."""
    settings = f"set brew.service_role = {service_role}; set brew.outbox_role = order_service_outbox;"
    sql(OWNER, ORDERS, settings + (ROOT / "crates/outbox/sql/grant_roles.sql").read_text())


def wait_until(condition: str, database: str = ORDERS) -> None:
    deadline = time.monotonic() + 60
    while sql(SUPERUSER, database, f"select {condition}") != "t":
        if time.monotonic() > deadline:
            raise AssertionError(f"still false in {database}: {condition}")
        time.sleep(0.25)


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def create_topics(*options: str) -> None:
    run([program("brew"), "topics", "--brokers", os.environ["BREW_TEST_KAFKA"], *options])


def publisher_settings(*services: str) -> dict[str, str]:
    sources = {f"BREW__SOURCES__{service.upper()}__URL": url(PUBLISHER, service) for service in services}
    return sources | {"BREW__KAFKA__BROKERS": os.environ["BREW_TEST_KAFKA"], "BREW__UPKEEP__EVERY_MS": "1000"}


@contextmanager
def running(name: str, settings: dict[str, str]) -> Iterator[None]:
    """Runs a program in the background, and fails if it logs a missing privilege."""
    env = os.environ | settings | {"BREW__ADMIN__ADDRESS": "127.0.0.1:0"}
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen([program(name)], env=env, stdout=log, stderr=log)
        try:
            yield
        finally:
            exited_early = process.poll() is not None
            process.terminate()
            process.wait()
            log.seek(0)
            output = log.read()
            if exited_early or "permission denied" in output or "must be owner" in output:
                raise AssertionError(f"{name} logged: {output}")


@contextmanager
def open_write(role: str) -> Iterator[None]:
    """Keeps a transaction open that has appended to the outbox."""
    with subprocess.Popen(
        psql(role, ORDERS), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as session:
        assert session.stdin and session.stdout
        print(f"begin; {APPEND_EVENT};", file=session.stdin, flush=True)
        assert session.stdout.readline()
        yield


@pytest.fixture(autouse=True)
def empty_server(request: pytest.FixtureRequest) -> None:
    """Each test starts with an empty server and an administrator who is not a superuser."""
    names = sql(SUPERUSER, "postgres", "select rolname from pg_roles union select datname from pg_database")
    assert not set(names.splitlines()) & set(ROLES), "these tests need a server without the shop"
    drops = [f"drop database if exists {name} with (force);" for name in DATABASES]
    drops += [f"drop role if exists {name};" for name in ROLES]
    request.addfinalizer(lambda: sql(SUPERUSER, "postgres", "".join(drops)))
    for role in (f"{ADMIN} createrole createdb", OUTSIDER, WRITER):
        sql(SUPERUSER, "postgres", f"create role {role} login password '{PASSWORD}'")


def install(*services: str) -> None:
    run_script("production/roles.sql")
    for service in services:
        migrate(service)


def assert_allowed(role: str, database: str, allowed: dict[str, bool]) -> None:
    states = sqlstates(role, database, list(allowed))
    wrong = {text: state for text, state in states.items() if state != (OK if allowed[text] else DENIED)}
    assert wrong == {}, f"as {role} in {database}"


def assert_table_privileges(service: str) -> None:
    expected = SHARED_TABLES | dict.fromkeys(BUSINESS_TABLES[service], (DML, NONE))
    if service in (ORDERS, INVENTORY):
        expected["operator_actions"] = (APPEND, NONE)
    listing = """
        select regexp_replace(relname, '[0-9]{8}$', 'YYYYMMDD'), relname, quote_ident(min(attname))
          from pg_class c join pg_attribute on attrelid = c.oid and attnum > 0 and not attisdropped
         where relnamespace = 'public'::regnamespace and relkind in ('r', 'p', 'v', 'm', 'f')
         group by relname"""
    tables = [line.split("|") for line in sql(SUPERUSER, service, listing).splitlines()]
    assert {key for key, _, _ in tables} == set(expected), "update SHARED_TABLES or BUSINESS_TABLES"
    allowed: dict[str, dict[str, bool]] = {}
    for (key, name, column), (operation, template) in product(tables, TABLE_OPERATIONS.items()):
        of_service, of_publisher = expected[key]
        rights = {
            service: of_service,
            PUBLISHER: of_publisher,
            TOOLS: of_service | of_publisher,
            f"{service}_owner": ALL,
        }
        for role, operations in rights.items():
            allowed.setdefault(role, {})[template.format(name=name, column=column)] = operation in operations
    for role, statements in allowed.items():
        assert_allowed(role, service, statements)


def assert_least_privilege() -> None:
    for service in SERVICES:
        assert_table_privileges(service)
    for role in (ORDERS, PUBLISHER, TOOLS, OWNER):
        assert_allowed(role, ORDERS, {text: role in {OWNER, *roles} for text, roles in STATEMENTS.items()})
    logins = [*SERVICES, *(f"{service}_owner" for service in SERVICES), PUBLISHER, TOOLS, OUTSIDER]
    for role, database in product(logins, SERVICES):
        if role in (database, f"{database}_owner", PUBLISHER, TOOLS):
            sql(role, database, "select")
        else:
            assert_cannot_connect(role, database)


def assert_cannot_connect(role: str, database: str) -> None:
    with pytest.raises(CommandError, match="permission denied for database"):
        sql(role, database, "select")
        pytest.fail(f"{role} connected to {database}")


def assert_partitions_are_maintained(settings: dict[str, str]) -> None:
    create_topics("--topic", "roles")
    insert = "insert into outbox (aggregate_id, topic, payload, created_at, published_at) values ('a', 'roles', '{}'"
    sql(ORDERS, ORDERS, insert + ", '2020-01-01 12:00Z', '2020-01-01 12:00Z')")
    with running(PUBLISHER, settings | {"BREW__UPKEEP__DAYS_AHEAD": "5"}):
        wait_until("exists (select from outbox_prunes where partition = 'outbox_20200101')")
        partition = sql(ORDERS, ORDERS, insert + ", now() + '4 days', null) returning tableoid::regclass")
        assert re.search(r"^outbox_\d{8}$", partition)
        wait_until(DRAINED)
    assert_table_privileges(ORDERS)
    sql(OWNER, ORDERS, "select outbox_alter('add column later int')")
    migrate(ORDERS)


def test_privileges_hold_after_a_first_and_a_second_run() -> None:
    for _ in range(2):
        install(*SERVICES)
        assert_least_privilege()


def test_a_missing_password_creates_no_role() -> None:
    with pytest.raises(CommandError, match="OUTBOX_PUBLISHER_PASSWORD is not set"):
        run_script("production/roles.sql", OUTBOX_PUBLISHER_PASSWORD="")
    assert sql(SUPERUSER, "postgres", f"select to_regrole('{ORDERS}')") == ""


def test_a_superuser_installs_without_the_tools_role() -> None:
    run_script("production/roles.sql", SUPERUSER, BREW_TOOLS_PASSWORD="")
    migrate(ORDERS)
    assert sql(ORDERS, ORDERS, f"select to_regrole('{TOOLS}')") == ""


def test_a_privileged_or_unknown_service_role_is_refused(subtests: pytest.Subtests) -> None:
    install(ORDERS)
    for role, message in (
        (OWNER, "must be separate"),
        (PUBLISHER, "must be separate"),
        ("typo", "not exist"),
    ):
        with subtests.test(role), pytest.raises(CommandError, match=message):
            grant_roles(role)


def test_only_a_change_of_owner_waits_for_writers() -> None:
    install()
    run([program(ORDERS), "migrate"], {"BREW__DATABASE__URL": url(OWNER, ORDERS)})
    with open_write(OWNER), pytest.raises(CommandError, match="lock timeout"):
        grant_roles()
    grant_roles()
    with open_write(ORDERS):
        grant_roles()


def test_default_grants_are_removed_and_named_writers_remain() -> None:
    install()
    others = f"public, {OUTSIDER}, {WRITER}"
    defaults = f"""
        grant connect on database {ORDERS} to {OUTSIDER}, {WRITER};
        alter default privileges in schema public grant all on tables to {others};
        alter default privileges grant all on sequences to {others};
        alter default privileges for role order_service_outbox grant all on tables to {others}"""
    sql(OWNER, ORDERS, defaults)
    run([program(ORDERS), "migrate"], {"BREW__DATABASE__URL": url(OWNER, ORDERS)})
    sql(OUTSIDER, ORDERS, "select payload from outbox")
    sql(
        OWNER,
        ORDERS,
        f"grant insert, select (id) on outbox to {WRITER}; grant usage on outbox_id_seq to {WRITER}",
    )
    migrate(ORDERS)
    sql(PUBLISHER, ORDERS, "create table outbox_20200101 (like outbox)")
    reachable = """
        select relname from pg_class
         where relname ~ '^outbox' and has_table_privilege(oid, 'select, insert, update, delete, truncate, trigger')"""
    for _ in range(2):
        assert sql(OUTSIDER, ORDERS, reachable) == ""
        assert_allowed(OUTSIDER, ORDERS, {APPEND_EVENT: False, "select nextval('outbox_id_seq')": False})
        assert_allowed(WRITER, ORDERS, {APPEND_EVENT: True, "select payload from outbox": False})
        migrate(ORDERS)


def test_the_publisher_creates_and_prunes_partitions() -> None:
    install(ORDERS)
    assert_partitions_are_maintained(publisher_settings(ORDERS))


def test_roles_as_cloudnative_pg_creates_them() -> None:
    """CloudNativePG sets no default role and leaves the database open to PUBLIC."""
    install()
    sql(ADMIN, ORDERS, f"alter role {PUBLISHER} in database {ORDERS} reset role")
    sql(OWNER, ORDERS, f"revoke all on database {ORDERS} from {ORDERS}, order_service_outbox")
    sql(OWNER, ORDERS, f"grant connect, temporary on database {ORDERS} to public")
    migrate(ORDERS)
    assert_cannot_connect(INVENTORY, ORDERS)
    source = url(PUBLISHER, ORDERS)
    source += ("&" if "?" in source else "?") + "options=-crole%3Dorder_service_outbox"
    assert_partitions_are_maintained(publisher_settings() | {"BREW__SOURCES__ORDERS__URL": source})


def test_cdc_is_set_up_used_and_removed() -> None:
    install(ORDERS)
    create_topics("--topic", "roles")
    sql(SUPERUSER, ORDERS, f"alter role {PUBLISHER} replication")
    settings = publisher_settings(ORDERS)
    run([program(PUBLISHER), "setup-cdc"], settings)
    run([program(PUBLISHER), "doctor"], settings)
    streaming = "exists (select from pg_replication_slots where active and database = current_database())"
    with running(PUBLISHER, settings):
        for mode, switched in (
            ("cdc", f"{streaming} and bool_and(streamed) from outbox_shard"),
            ("polling", f"not {streaming}"),
        ):
            run([program("brew"), "outbox", "mode", mode, "--url", url(TOOLS, ORDERS)])
            wait_until(switched)
            sql(ORDERS, ORDERS, APPEND_EVENT)
            wait_until(DRAINED)
    run([program(PUBLISHER), "setup-cdc", "--remove"], settings)


def test_the_shop_completes_an_order() -> None:
    install(*SERVICES)
    create_topics()
    addresses = {name: free_address() for name in DATABASES}
    sql(SUPERUSER, "postgres", f"create database {GATEWAY}")
    gateway = {"BREW__DATABASE__URL": url(SUPERUSER, GATEWAY), "BREW__HTTP__ADDRESS": addresses[GATEWAY]}
    run([program(GATEWAY), "migrate"], gateway)
    run([program(PUBLISHER), "await-schema"], publisher_settings(*SERVICES))
    with ExitStack() as shop:
        shop.enter_context(running(GATEWAY, gateway))
        shop.enter_context(running(PUBLISHER, publisher_settings(*SERVICES)))
        for service in SERVICES:
            settings = {
                "BREW__DATABASE__URL": url(service, service),
                "BREW__GRPC__ADDRESS": addresses[service],
                "BREW__KAFKA__BROKERS": os.environ["BREW_TEST_KAFKA"],
                "BREW__INBOX__PRUNE_EVERY_MS": "1000",
            }
            if service == PAYMENTS:
                settings["BREW__GATEWAY__URL"] = f"http://{addresses[GATEWAY]}"
            run([program(service), "await-schema"], settings)
            shop.enter_context(running(service, settings))
        for service in SERVICES:
            wait_until("restore_check_passed()", service)
            sql(
                service,
                service,
                (ROOT / "crates/outbox/sql/pending_older_than.sql").read_text().replace("$1", "0"),
            )
        run([program("brew"), "order", "--order-service", f"http://{addresses[ORDERS]}", "place", "latte"])
        wait_until("exists (select from orders where status = 'completed')")
        sql(SUPERUSER, ORDERS, "update processed_outbox_ids set processed_at = '2020-01-01'")
        wait_until("not exists (select from processed_outbox_ids where processed_at < '2021-01-01')")


def test_the_upgrade_fails_no_write() -> None:
    run_script("roles.sql")
    assert_cannot_connect(INVENTORY, ORDERS)
    for service in SERVICES:
        run([program(service), "migrate"], {"BREW__DATABASE__URL": url(service, service)})
    sql(PUBLISHER, ORDERS, "create publication brew_outbox for table outbox with (publish = 'insert')")
    upgraded = Event()

    def write() -> None:
        while not upgraded.is_set():
            sql(ORDERS, ORDERS, f"begin; update menu set name = name; {APPEND_EVENT}; commit;" * 20)

    with ThreadPoolExecutor() as pool:
        writes = pool.submit(write)
        try:
            run_script("production/roles.sql")
            for service in SERVICES * 2:
                run_script("production/upgrade.sql", database=service)
        finally:
            upgraded.set()
        writes.result()
    assert_least_privilege()
    assert_partitions_are_maintained(publisher_settings(ORDERS))
