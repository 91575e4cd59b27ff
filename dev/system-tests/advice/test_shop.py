"""The findings about the shop. Its databases and topics have fixed names, so the tests share one shop."""

import os
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.installation import PROGRAMS, empty_folder, until
from harness.processes import Command, Supervisor

from .shell import Shell

pytestmark = pytest.mark.xdist_group("shop")
REFUSE = """create function refuse() returns trigger language plpgsql as $$ begin raise 'no milk'; end $$;
            create trigger refuse before {} execute function refuse()"""


def sql(database: str, statement: str) -> Any:
    with psycopg.connect(os.environ["BREW_TEST_POSTGRES"], dbname=database, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else None


def decisions() -> object:
    return sql("order_service", "select count(*) from outbox_decisions")


@pytest.fixture(scope="module")
def shop(pytestconfig: pytest.Config) -> Iterator[Shell]:
    logs = empty_folder(Path(pytestconfig.option.logs, "shop"))
    servers = {"DATABASE_URL": os.environ["BREW_TEST_POSTGRES"], "KAFKA_BROKERS": os.environ["BREW_TEST_KAFKA"]}
    with closing(Supervisor(logs)) as supervisor:
        process = supervisor.start("shop", Command([PROGRAMS / "brew", "shop"], servers | {"BREW_STATE": str(logs)}))
        try:
            until("the shop", lambda: "the shop is running" in process.log_file.read_text(), 120)
            exported = dict(re.findall(r"export (\w+)=(.*)", process.log_file.read_text()))
            yield Shell(logs, servers | exported, "", decisions)
        finally:
            process.stop()


def place_order(shop: Shell) -> None:
    shop.run("brewctl order place latte=1")


def await_completion() -> None:
    until("the orders", lambda: not sql("order_service", "select id from orders where status <> 'completed'"), 120)


def assert_repaired(shop: Shell) -> None:
    await_completion()
    shop.await_clean()
    shop.run("brewctl verify --wait 60s")


def test_paused_outbox_stalls_an_order(shop: Shell) -> None:
    shop.run("brewctl outbox pause --of inventory-service")
    place_order(shop)

    shop.follow("stalled-pipeline", "paused", seconds=120)
    sql("order_service", "update orders set created_at = created_at - interval '5 minutes' where status = 'pending'")
    shop.follow("stuck-order", "paused")
    shop.accept(shop.follow("outbox-paused", "inventory-service: paused"), "outbox resume")
    assert_repaired(shop)


def test_provider_fails(shop: Shell) -> None:
    sql("payment_gateway", REFUSE.format("update on authorizations"))
    place_order(shop)
    place_order(shop)
    age = "update gateway_calls set first_tried_at = now() - interval '1 minute' where last_error is not null"
    until("two failed calls", lambda: len(sql("payment_service", f"{age} and state = 'pending' returning id")) == 2)

    shop.follow("stuck-call", "503 Service Unavailable")
    assert "like 1 other call" in shop.findings()["stuck-call"]["summary"]
    sql("payment_gateway", "drop function refuse cascade")
    assert_repaired(shop)


def test_stock_row_is_locked(shop: Shell) -> None:
    runbook = Path(__file__).parents[3] / "docs/operations/runbook.md"
    find_holder = re.findall(r"```sql\n(select pid, [^`]*)```", runbook.read_text())[0]
    server = os.environ["BREW_TEST_POSTGRES"]
    with psycopg.connect(server, dbname="inventory_service") as session:
        session.execute("select from stock where sku = 'latte' for update")
        place_order(shop)

        output = shop.follow("retrying-events", "Read the consumer's log")
        assert "0 retrying" not in output
        assert "add members" not in output

        # This role cannot see the details of other roles' sessions.
        with psycopg.connect(server, dbname="inventory_service", options="-c role=pg_signal_backend") as operator:
            assert operator.execute(find_holder).fetchall()[0][0] == session.info.backend_pid
    assert_repaired(shop)


def test_doctor_asks_for_one_of_the_databases(shop: Shell) -> None:
    refusal = shop.try_run("brewctl doctor")
    assert refusal.returncode == 1
    assert "migrate" not in refusal.stdout + refusal.stderr

    assert "the login brew has the privileges" in shop.accept(refusal.stderr, "--source payment-service")


def test_database_is_restored(shop: Shell) -> None:
    def disconnect() -> None:
        sql("postgres", "alter database inventory_service allow_connections false")
        sessions = "pg_stat_activity where datname = 'inventory_service'"
        sql("postgres", f"select pg_terminate_backend(pid, 5000) from {sessions}")

    disconnect()
    sql("postgres", "create database inventory_backup template inventory_service")
    sql("postgres", "alter database inventory_service allow_connections true")
    place_order(shop)
    await_completion()
    sql("inventory_backup", REFUSE.format("update on restore_check"))
    disconnect()
    sql("postgres", "drop database inventory_service with (force)")
    sql("postgres", "alter database inventory_backup rename to inventory_service")

    shop.follow("restore-check", "database inventory_service: the restore check has not passed")
    sql("inventory_service", "drop function refuse cascade")
    shop.accept(shop.follow("restored-database", "recovered"), "brewctl reconcile")
    assert_repaired(shop)
