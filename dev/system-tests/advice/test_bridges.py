"""The guessed `bridge` command publishes a table's content, and a typed one objects if it would not."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.installation import Installation

from .shell import Shell

MAPPING = "--table outbox_events --key aggregate_id --topic topic --done delete --order-by id"


class Table(Installation):
    def __init__(self, logs: Path) -> None:
        super().__init__(logs)
        self.environment["DATABASE_URL"] += "?schema=brew"
        self.shell = Shell(logs, self.environment, "", lambda: None)
        self.run(f"brewctl topics --topic {self.name}")

    def create(self, columns: str) -> None:
        self.sql(f"""create table outbox_events (
                         id serial primary key, aggregate_id text default 'a',
                         topic text default '{self.name}', {columns})""")

    def insert(self, payload: str) -> None:
        self.sql(f"insert into outbox_events (payload) values ({payload})")

    def guess(self) -> str:
        output = self.shell.try_run(f'DATABASE_URL="{self.url}" outbox-publisher migrate --adopt --dry-run 2>&1').stdout
        return str(re.findall(r"(outbox-publisher bridge .*) --dry-run", output)[0])

    def published(self, column: str) -> list[str]:
        return list(self.sql(f"select array(select {column} from brew.outbox order by id)"))

    def refusal(self, command: str) -> str:
        result = self.shell.try_run(f"{command} 2>&1")
        assert result.returncode != 0, result.stdout
        return result.stdout


@pytest.fixture
def table(logs: Path) -> Iterator[Table]:
    with Table(logs) as installation:
        yield installation


def test_guess_follows_the_default_status(table: Table) -> None:
    table.create("payload jsonb, status varchar(20) not null default 'PENDING'")
    table.shell.run(table.guess())
    table.insert("'1'")

    assert table.published("payload::text") == ["1"]
    assert "may lose rows" not in table.run("brewctl doctor")


def test_typed_command_objects_to_a_status_that_no_new_row_has(table: Table) -> None:
    table.create("payload jsonb, status varchar(20) not null default 'PENDING'")
    typed = f"""outbox-publisher bridge {MAPPING} --payload payload --pending "status = 'NEW'" """

    assert "status defaults to 'PENDING'" in table.refusal(f"{typed} --dry-run")
    assert "never published" in table.shell.run(typed)
    assert "never published" in table.run("brewctl doctor", status=1)

    # Any event suggests that the writers set the status.
    table.sql("insert into outbox_events (payload, status) values ('1', 'NEW')")
    assert "may lose rows" in table.run("brewctl doctor")


@pytest.mark.parametrize("kind", ["oid", "text"])
def test_large_object_is_sent_and_not_its_number(table: Table, kind: str) -> None:
    table.create(f"payload {kind}, status text default 'NEW'")
    table.insert("lo_from_bytea(0, 'milk')")

    assert "lo_get" in table.refusal(f"outbox-publisher bridge {MAPPING} --payload payload --dry-run")
    assert "lo_get(" in table.guess()
    assert re.search("milk|bWlsaw==|6d696c6b", table.shell.run(f"{table.guess()} --dry-run"))


def test_json_in_a_text_column_gets_its_content_type(table: Table) -> None:
    table.create("payload text, status text default 'NEW'")
    table.insert("""'{"id": 1}'""")

    assert "application/json" in table.shell.run(f"outbox-publisher bridge {MAPPING} --payload payload --dry-run")
    table.shell.run(table.guess())
    table.insert("'not JSON'")
    assert all("application/json" in headers for headers in table.published("headers::text"))
    assert len(table.published("id")) == 2


@pytest.mark.parametrize(
    "definition",
    [
        "message (id text primary key, destination text, headers text, payload text, published smallint default 0)",
        """event_publication (id uuid primary key, listener_id text, event_type text, serialized_event text,
                              completion_date timestamptz)""",
    ],
    ids=["eventuate", "modulith"],
)
def test_table_of_a_java_framework_gets_a_guess(table: Table, definition: str) -> None:
    table.sql(f"create table {definition}")

    table.shell.run(f"{table.guess()} --dry-run")


@pytest.mark.parametrize(("setting", "substitute"), [("SASL_JAAS_CONFIG", "sasl_username"), ("ACKS", "remove it")])
def test_refusal_of_a_java_setting_names_the_substitute(table: Table, setting: str, substitute: str) -> None:
    assert substitute in table.refusal(f"BREW__KAFKA__CLIENT__{setting}=all brewctl doctor")
