"""Upgrades a receiver from version 1.2.0 and rolls it back, under load. BREW_BASELINE_BIN has the old programs."""

import os
from urllib.parse import urlparse

import pytest

from harness.application import Application, await_text
from harness.installation import until
from harness.stream import Stream

OLD = os.environ.get("BREW_BASELINE_BIN", "")


def install_baseline(app: Application) -> str:
    """Returns the URL of a role with the grants of the baseline's manual."""
    app.sql("drop schema public cascade; create schema public; create table ratings_seen (id text, n serial)")
    app.run(f"{OLD}/outbox-publisher migrate --inbox --no-outbox")
    app.sql(f"""create role {app.name} login password 'receiver';
                grant usage on schema public to {app.name};
                grant select, update, delete on processed_outbox_ids to {app.name};
                grant select, insert, update on inbox_offsets to {app.name};
                grant select, insert, delete on dead_letter_waits to {app.name}""")
    server = urlparse(app.url)
    return f"postgres://{app.name}:receiver@{server.hostname}:{server.port}/{app.name}"


@pytest.mark.parametrize("command", ["dlq redrive", "inbox retry"])
def test_old_dead_letters_resolve_in_order_after_a_rolling_upgrade(app: Application, command: str) -> None:
    url = install_baseline(app)
    statuses = {b"a1": 422}
    app.serve(lambda request: statuses.get(request.body) or app.apply(request))
    stream = Stream(app, "ab")
    old = app.start(f"{OLD}/{app.receiver()}", DATABASE_URL=url)
    stream.await_more()

    new = app.start(app.receiver(), DATABASE_URL=url)
    await_text(new, "/readyz", "migrate")
    assert app.assignments() == [6]
    app.run("outbox-publisher migrate --inbox --no-outbox")

    # The key moves back and forth, so dead letters and waiting events alternate.
    for leaving, returns in ((old, True), (new, True), (old, False)):
        until("both members", lambda: app.assignments() == [3, 3])
        assert leaving.stop() == 0
        stream.await_more()
        if returns:
            leaving.start()

    statuses.clear()
    app.run(f"brewctl {command} --key a")
    stream.finish()
    assert app.dead_letters() == []


def test_rollback_turns_waiting_events_into_dead_letters(app: Application) -> None:
    statuses = {b"a1": 422, b"b10": 500}
    app.serve(lambda request: statuses.get(request.body) or app.apply(request))
    stream = Stream(app, "abc")
    new = app.start_receiver()
    stream.await_more()
    app.run("brewctl inbox export", status=1)

    assert new.stop() == 0
    app.run("brewctl inbox export")
    assert app.waiting() == 0
    app.start(f"{OLD}/{app.receiver()}")
    stream.await_more()

    # The baseline cannot free a busy key.
    stream.keys = ""
    until("the last events", lambda: app.producer.flush() == 0 and app.stored_offsets() == len(stream.sent))
    statuses.clear()
    app.run(f"{OLD}/brew dlq redrive --all")
    stream.keys = "abc"
    stream.finish()
