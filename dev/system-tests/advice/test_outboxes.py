"""The findings about an outbox."""

import json

import psycopg
import pytest

from harness.installation import until
from harness.network import HOST, free_port
from harness.processes import Process

from .site import Site

STRING = "org.apache.kafka.connect.storage.StringConverter"


@pytest.fixture
def publisher(site: Site) -> Process:
    """Starts a healthy pipeline."""
    site.serve(site.apply)
    site.start_receiver()
    process = site.start_publisher()
    site.write(5)
    site.await_applied(5)
    return process


def test_no_publisher(site: Site, publisher: Process) -> None:
    publisher.stop()
    site.write(5)

    site.follow("no-publisher", "no publisher is working")
    publisher.start()
    site.assert_repaired()


def test_pause_shows_its_reason(site: Site, publisher: Process) -> None:
    site.shell.run('brewctl outbox pause --url "$APP" --why "do not resume"')
    site.write(5)

    site.accept(site.follow("outbox-paused", "do not resume"), "outbox resume")
    site.assert_repaired()


def test_advice_selects_one_source_of_a_file(site: Site, publisher: Process) -> None:
    other = site.enter_context(Site(site.supervisor.logs / "other"))
    other.start_publisher()
    sources = f'sources.a.url = "{other.outbox.url}"\nsources.b.url = "{site.outbox.url}"'
    brokers = site.shell.variables.pop("KAFKA_BROKERS")
    (site.shell.logs / "my app.toml").write_text(f'{sources}\nkafka.brokers = "{brokers}"')
    site.shell.selection = '--config "my app.toml" --inbox-url "$SALES"'
    site.outbox.run("brewctl outbox pause")

    site.accept(site.follow("outbox-paused", "gave no reason"), "outbox resume")
    site.assert_repaired()


def test_advice_fails_while_its_variable_is_unset(site: Site) -> None:
    site.shell.selection = f'--url "{site.shell.variables.pop("APP")}"'
    site.shell.variables[f"URL_OF_{site.outbox.name.upper()}"] = site.url

    command = site.shell.findings()["no-publisher"]["command"]
    assert site.outbox.url not in command
    result = site.shell.try_run(command)
    assert result.returncode != 0 and f"URL_OF_{site.outbox.name.upper()}_2" in result.stderr


@pytest.mark.parametrize("database", ["outbox", "inbox"])
def test_database_refuses_connections(site: Site, publisher: Process, database: str) -> None:
    name = site.outbox.name if database == "outbox" else site.name
    site.on_server(f"alter database {name} allow_connections false")

    site.follow("unreachable", "not currently accepting connections")
    site.follow("not-checked", "not currently accepting connections")
    site.on_server(f"alter database {name} allow_connections true")
    site.assert_repaired()


def test_kafka_is_unreachable(site: Site, publisher: Process) -> None:
    brokers = site.shell.variables["KAFKA_BROKERS"]
    site.shell.variables["KAFKA_BROKERS"] = f"{HOST}:{free_port()}"

    site.follow("not-checked", "PROBLEM  kafka")
    site.shell.variables["KAFKA_BROKERS"] = brokers
    site.assert_repaired()


def test_schema_drift(site: Site, publisher: Process) -> None:
    site.outbox.sql("drop function outbox_cancel")

    site.accept(site.follow("schema-drift", "outbox_cancel"), "migrate")
    site.assert_repaired()


def test_broken_bridge(site: Site, publisher: Process) -> None:
    site.outbox.sql("create table mail (id serial primary key, customer text, body jsonb, sent_at timestamptz)")
    mapping = f"""--key customer --topic "'{site.name}'" --payload body --pending 'sent_at is null'"""
    mapping += " --done 'sent_at = now()'"
    site.shell.run(f'DATABASE_URL="$APP" outbox-publisher bridge --table mail --order-by id {mapping}')
    site.outbox.sql("alter table mail disable trigger all; insert into mail (customer, body) values ('ada', '1')")
    site.written += 1

    site.accept(site.follow("broken-bridge", "disabled"), "--repair")
    site.assert_repaired()


@pytest.fixture
def connector(site: Site) -> Process:
    site.outbox.sql("""create table events (id uuid, aggregatetype text, aggregateid text, payload jsonb);
                       create publication dbz_publication for table events""")
    site.outbox.sql(f"select pg_create_logical_replication_slot('{site.name}', 'pgoutput')")
    options = {
        "plugin.name": "pgoutput",
        "slot.name": site.name,
        "table.include.list": "public.events",
        "key.converter": STRING,
        "value.converter": STRING,
        "transforms": "outbox",
        "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
        "transforms.outbox.route.topic.replacement": "${routedByValue}",
    }
    file = site.shell.logs / "connector.json"
    file.write_text(json.dumps(options))
    site.shell.variables["APP"] += "?schema=spill"

    site.serve(site.apply)
    site.start_receiver(id_header="id")
    process = site.outbox.start(f"outbox-publisher --debezium {file}", DATABASE_URL=site.shell.variables["APP"])
    stream(site)
    site.await_applied(1)
    return process


def stream(site: Site) -> None:
    site.written += 1
    site.outbox.sql(f"insert into events values (gen_random_uuid(), '{site.name}', 'a', '{site.written}')")


def test_gap_in_a_stream(site: Site, connector: Process) -> None:
    site.outbox.sql("alter publication dbz_publication set (publish = 'insert')")
    stream(site)

    site.accept(site.follow("outbox-gap", "dbz_publication has changed"), "accept-gap")
    site.assert_repaired()


def test_dropped_slot(site: Site, connector: Process) -> None:
    connector.stop()
    is_read = f"select from pg_replication_slots where slot_name = '{site.name}' and active"
    until("the slot", lambda: not site.on_server(is_read))
    site.outbox.sql(f"select pg_drop_replication_slot('{site.name}')")
    stream(site)
    connector.start()

    site.accept(site.follow("stopped-stream", "is missing"), "accept-gap")
    stream(site)
    site.assert_repaired(given_up=1)


def test_locked_shards(site: Site, publisher: Process) -> None:
    with psycopg.connect(site.outbox.url, application_name="psql") as session:
        session.execute("select from outbox_shard for update")
        site.write(5)

        output = site.follow("outbox-behind", "is pending, although a publisher is running")
        assert f"{session.info.backend_pid} (psql, idle in transaction)" in site.accept(output, "outbox explain")
    site.assert_repaired()


def test_overdue_timer(site: Site, publisher: Process) -> None:
    site.outbox.sql(f"select outbox_schedule('remind', now() + interval '1 hour', 'ada', '{site.name}', '-2')")
    with psycopg.connect(site.outbox.url) as session:
        session.execute(f"select outbox_append('ada', '{site.name}', '-1')".encode())
        site.outbox.sql("update outbox_timers set due_at = now() - interval '2 minutes'")
        site.written += 2

        site.follow("overdue-timers", "an open transaction has appended")
    site.assert_repaired()


@pytest.mark.parametrize("cure", ["redrive", "discard"])
def test_row_is_too_large(site: Site, publisher: Process, cure: str) -> None:
    publisher.stop()
    site.outbox.sql(f"select outbox_append('ada', '{site.name}', to_jsonb(repeat('x', 20000)))")
    site.written += 1
    site.write(1, key="ada")
    limited = site.start_publisher(BREW__KAFKA__MAX_MESSAGE_BYTES="10000")

    output = site.follow("failed-rows", "10000")
    limited.stop()
    publisher.start()
    assert f"topic {site.name}" in site.accept(output, "brewctl doctor", "|| true")
    site.accept(output, f"outbox {cure}")
    site.assert_repaired(given_up=int(cure == "discard"))


@pytest.mark.parametrize("cure", ["--to-topic", "brewctl topics"], ids=["misspelt", "new"])
def test_missing_topic(site: Site, publisher: Process, cure: str) -> None:
    site.write(3, f"{site.name}x")
    until("the failures", lambda: site.outbox.sql("select count(*) from outbox_blocked") == 3)
    site.shell.variables["TOPIC"] = site.name

    site.accept(site.follow("failed-rows", f"{site.name}x"), cure)
    site.await_published()
    # The consumer does not read the new topic.
    site.assert_repaired(given_up=0 if cure == "--to-topic" else 3)


def test_table_has_the_name_of_a_partition(site: Site, publisher: Process) -> None:
    publisher.stop()
    tomorrow = "replace(((now() at time zone 'UTC')::date + 1)::text, '-', '%')"
    name = site.outbox.sql(f"select relname from pg_class where relkind = 'r' and relname like 'outbox%' || {tomorrow}")
    site.outbox.sql(f"drop table {name}; create table {name} ()")
    publisher.start()

    site.follow("overdue-partitions", f"{name} is missing")
    site.outbox.sql(f"drop table {name}")
    # Maintenance would try again only after some minutes.
    publisher.stop()
    publisher.start()
    site.assert_repaired()


def test_role_cannot_see_the_publishers(site: Site, publisher: Process) -> None:
    site.outbox.sql(f"create role {site.name} login password 'operator'")
    site.outbox.sql(f"grant select on all tables in schema public to {site.name}")
    site.outbox.sql(f"grant select on all sequences in schema public to {site.name}")
    site.outbox.sql(f"revoke select on outbox_replicas from {site.name}")
    site.shell.variables["APP"] += f"?user={site.name}&password=operator"

    site.follow("publisher-unknown", "cannot read outbox_replicas")
    site.outbox.sql(f"grant select on outbox_replicas to {site.name}")
    site.assert_repaired()


def test_row_was_marked_by_hand(site: Site, publisher: Process) -> None:
    site.outbox.sql(f"""insert into outbox (aggregate_id, topic, payload, published_at)
                        values ('a', '{site.name}', '0', now())""")
    site.written += 1
    console = site.start_console()

    output = site.follow_on_page("missing-from-kafka", console, "is not in")
    site.accept(output, "outbox republish")
    site.assert_repaired()
    site.shell.run('brewctl outbox verify --url "$APP"')


# Each of these two fills the server, which the other tests share.
@pytest.mark.alone
def test_slot_without_a_reader(site: Site, publisher: Process) -> None:
    site.outbox.sql("select pg_create_logical_replication_slot('forgotten', 'pgoutput')")
    start = site.outbox.sql("select pg_current_wal_lsn()")
    while site.outbox.sql(f"select pg_current_wal_lsn() - '{start}' < 1.01e9"):
        site.outbox.sql("select pg_logical_emit_message(false, '', ''), pg_switch_wal()")

    site.follow("retained-wal", "inactive replication slot forgotten")
    site.outbox.sql("select pg_drop_replication_slot('forgotten')")
    site.assert_repaired()


@pytest.mark.alone
def test_listener_in_a_transaction(site: Site, publisher: Process) -> None:
    with psycopg.connect(site.outbox.url, autocommit=True) as listener:
        listener.execute("listen other")
        listener.execute("begin")
        while site.outbox.sql("select pg_notification_queue_usage() < 0.101"):
            site.outbox.sql("select count(pg_notify('milk', lpad(n::text, 7900))) from generate_series(1, 2000) n")

        site.follow("full-notify-queue", "the session that ran LISTEN")
    site.assert_repaired()
