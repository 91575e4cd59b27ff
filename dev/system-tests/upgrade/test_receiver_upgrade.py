"""Upgrades a receiver from the baseline and rolls it back, under load. BREW_BASELINE_BIN has the old programs."""

import os

import pytest

from harness.application import Application
from harness.installation import until
from harness.stream import Stream

OLD = os.environ.get("BREW_BASELINE_BIN", "")


@pytest.mark.parametrize("ending", ["upgrade", "rollback"])
def test_waiting_events_of_both_versions_are_applied_in_order(app: Application, ending: str) -> None:
    app.sql("drop schema public cascade; create schema public; create table ratings_seen (id text, n serial)")
    app.run(f"{OLD}/outbox-publisher migrate --inbox --no-outbox")
    statuses = {b"a1": 422, b"b10": 500}
    app.serve(lambda request: statuses.get(request.body) or app.apply(request))
    stream = Stream(app, "abc")
    old = app.start(f"{OLD}/{app.receiver()}")
    stream.await_more()

    app.run("outbox-publisher migrate --inbox --no-outbox")
    new = app.start_receiver()
    until("both members", lambda: app.assignments() == [3, 3])
    assert old.stop() == 0
    stream.await_more()

    if ending == "rollback":
        old.start()
        until("both members", lambda: app.assignments() == [3, 3])
        assert new.stop() == 0
        stream.await_more()

    assert app.waiting("is_parked") == 1
    statuses.clear()
    brewctl = f"{OLD}/brew" if ending == "rollback" else "brewctl"
    app.run(f"{brewctl} inbox retry --all")
    stream.finish()
    assert app.dead_letters() == []
