"""Tests how the commands select a database, and what they do about a wrong one."""

from pathlib import Path

import psycopg
import pytest

from harness.application import Application
from harness.installation import Installation, until

PAUSED = "select is_paused from inbox_consumers"


@pytest.mark.parametrize("setting", ["sources.other.url", "database.url"])
def test_conflicting_selectors_change_nothing(app: Application, logs: Path, tmp_path: Path, setting: str) -> None:
    other = app.enter_context(Application(logs))
    for one in (app, other):
        one.sql("insert into inbox_consumers (consumer, topics) values ('app', '{ratings}')")
    file = tmp_path / "settings.toml"
    file.write_text(f'{setting} = "{other.url}"')

    assert "DATABASE_URL and --config" in app.run(f"brewctl inbox pause --config {file}", status=1)
    assert "--url and --config" in other.run(f"brewctl outbox pause --config {file} --url {app.url}", status=1)
    assert "--url and --of" in other.run(f"brewctl outbox pause --of {other.name} --url {app.url}", status=1)
    for one in (app, other):
        assert not one.sql(PAUSED) and not one.sql("select paused_at from outbox_control")

    other.run(f"brewctl inbox pause --config {file}")
    assert other.sql(PAUSED)
    del app.environment["DATABASE_URL"]
    app.run(f"brewctl inbox resume --config {file}")
    assert not other.sql(PAUSED)
    app.environment["BREW_INBOX_URL"] = app.url
    pause = f"brewctl inbox pause --config {file}"
    assert "BREW_INBOX_URL and --config" in app.run(pause, status=1)
    pause += f" --url {app.url}"
    app.run(pause)
    assert app.sql(PAUSED) and not other.sql(PAUSED)


def test_own_variable_precedes_database_url(app: Application, logs: Path) -> None:
    other = app.enter_context(Application(logs))
    for one in (app, other):
        one.sql(f"insert into inbox_consumers (consumer, topics) values ('{one.name}', '{{ratings}}')")
    app.environment |= {"BREW_OUTBOX_URL": other.url, "BREW_INBOX_URL": other.url}

    for group in ["outbox", "inbox"]:
        output = app.run(f"brewctl {group} status --json")
        assert other.name in output and app.name not in output
        app.run(f"brewctl {group} pause")
    assert other.sql(PAUSED) and other.sql("select paused_at from outbox_control")
    assert not app.sql(PAUSED) and not app.sql("select paused_at from outbox_control")

    assert "DATABASE_URL and BREW_OUTBOX_URL" in app.run("brewctl migrate", status=1)


def test_dlq_finds_the_consumer_apart_from_the_outbox(app: Application, logs: Path, tmp_path: Path) -> None:
    app.sql(f"insert into inbox_consumers (consumer, topics) values ('{app.name}', '{{{app.name}}}')")
    app.run(f"brewctl topics --topic {app.name} --consumer {app.name}:{app.name}")
    outbox = app.enter_context(Application(logs))
    file = tmp_path / "publisher.toml"
    file.write_text(f'sources.other.url = "{outbox.url}"')
    app.environment |= {"DATABASE_URL": outbox.url, "BREW__SOURCES__OTHER__URL": outbox.url, "BREW_INBOX_URL": app.url}

    for option in ["", f"--config {file}"]:
        assert "no unresolved dead letters match" in app.run(f"brewctl dlq redrive --all {option}")


def test_groups_share_their_verbs(app: Application) -> None:
    app.sql(f"insert into inbox_consumers (consumer, topics) values ('{app.name}', '{{{app.name}}}')")
    app.run(f"brewctl topics --topic {app.name} --consumer {app.name}:{app.name}")

    for group in ["outbox", "dlq", "inbox"]:
        for verb in ["status", "list", "parked"]:
            app.run(f"brewctl {group} {verb} --url {app.url}")
        for verb in ["redrive", "retry", "discard", "skip"]:
            assert "match" in app.run(f"brewctl {group} {verb} --key a --dry-run --url {app.url}")


def test_empty_database_needs_a_migration(logs: Path) -> None:
    with Installation(logs) as empty:
        for option in ["", f"--url {empty.url}"]:
            assert "`brewctl migrate" in empty.run(f"brewctl outbox status {option}", status=1)
        assert "pass --topic" in empty.run("brewctl topics")


def test_second_outbox_gets_a_warning_or_a_refusal(app: Application) -> None:
    migrate = f"brewctl migrate --name second --url={app.url}?schema=brew"

    assert "(schema: public)" in app.run(f"{migrate} --no-second-outbox", status=1)
    assert app.sql("select to_regnamespace('brew')") is None
    assert "warning: this database already has an outbox" in app.run(migrate)
    assert "warning" not in app.run(f"{migrate} --no-second-outbox")


def test_sources_of_one_database_are_not_second_outboxes(app: Application) -> None:
    app.environment |= {"BREW__SOURCES__A__URL": app.url, "BREW__SOURCES__B__URL": f"{app.url}?schema=b"}
    assert "b: created the outbox" in app.run("brewctl migrate --no-second-outbox")
    assert "remove one" in app.run(f"brewctl migrate --url {app.url}", status=1)

    app.environment["DATABASE_URL"] = app.server
    assert "different databases" in app.run("brewctl migrate", status=1)


@pytest.mark.parametrize("can_read", [True, False])
def test_doctor_fails_until_a_neighbouring_outbox_is_published(app: Application, can_read: bool) -> None:
    neighbour = f"{app.url}?schema=box"
    app.sql(f"create role {app.name} login password 'p'")
    app.run(f"brewctl migrate --publisher-role {app.name}")
    app.run(f"brewctl migrate --url {neighbour}")
    doctor = "brewctl doctor" if can_read else f"brewctl doctor --url {app.url}?user={app.name}&password=p"
    assert "other outbox" not in app.run(doctor)

    app.sql(f"""insert into box.outbox (aggregate_id, topic, payload, created_at)
                values ('a', '{app.name}', '1', now() - interval '2 minutes')""")
    assert "in the schema box, has rows and no publisher" in app.run(doctor, status=1)

    app.start("outbox-publisher", DATABASE_URL=neighbour)
    until("the publisher", lambda: app.sql("select count(*) from box.outbox_replicas"))
    assert ("cannot check 1" in app.run(doctor)) != can_read


def test_doctor_warns_of_a_neighbour_that_a_slot_may_be_streaming(app: Application) -> None:
    app.run(f"brewctl migrate --url {app.url}?schema=box")
    app.sql("create publication neighbour for table box.outbox")
    app.sql(f"""insert into box.outbox (aggregate_id, topic, payload, created_at)
                values ('a', '{app.name}', '1', now() - interval '2 minutes')""")
    assert "has rows and no publisher" in app.run("brewctl doctor", status=1)

    # A temporary slot is active for as long as its session lasts.
    with psycopg.connect(app.url, autocommit=True) as reader:
        reader.execute("select pg_create_logical_replication_slot(current_database(), 'pgoutput', true)")
        assert "unless Debezium streams" in app.run("brewctl doctor")


def test_existing_topic_can_have_another_partition_count(app: Application) -> None:
    topics = f"brewctl topics --topic {app.name} --consumer {app.name} --partitions 2"
    printed = app.run(topics)
    assert "6 partitions, already exists" in printed and "2 partitions, created" in printed
    assert app.run(f"{topics} --skip-existing").count("already exists") == 2


@pytest.mark.parametrize("topics", ['["{}"]', '"{}"'], ids=["list", "text"])
def test_receivers_file_names_its_topics(app: Application, tmp_path: Path, topics: str) -> None:
    file = tmp_path / "receiver.toml"
    file.write_text(f"topics = {topics.format(app.name)}")
    app.serve(app.apply)
    app.send("a1")

    app.start(f"inbox-receiver --config {file} --consumer {app.name} --url {app.handler_url}")

    app.await_applied(1)
