"""Tests how the console shows and controls consumers."""

import json
import re
from typing import Any
from urllib.parse import urlencode

from harness.application import Application
from harness.installation import admin_page, until
from harness.processes import Process


def await_text(console: Process, path: str, text: str) -> None:
    until(f"{text} in {path}", lambda: text in admin_page(console, path))


def failures(console: Process) -> Any:
    return json.loads(admin_page(console, "/api/v1/failures").removeprefix("200 "))


def test_waiting_events_are_shown_once_and_can_be_redriven_or_discarded(app: Application) -> None:
    answers = {b"a1": 422, b"b1": 500}
    app.serve(lambda request: answers.get(request.body) or app.apply(request))
    app.send("a1", "b1", "a2", "b2")
    app.start_receiver()
    until("the waiting events", lambda: app.sql("select count(failure) from inbox_waiting") == 2)
    console = app.start_console()
    await_text(console, "/", "1 parked, 1 retrying, 2 queued")
    until("the dead letter", lambda: failures(console)["dead_letters"])

    events = {event["aggregate_id"]: event for event in failures(console)["waiting_events"][0]["failures"]}
    assert "500" in events["b"]["reason"]
    assert events["a"]["attempts"] == sum(request.body == b"a1" for request in app.requests)
    page = admin_page(console, "/failures")
    assert f"{app.name}: parked events" in page and f"{app.name}: retrying events" in page
    assert page.count('name="waiting-event"') == 2 and 'name="dead-letter"' not in page
    assert f'waiting_events{{group="{app.name}",state="parked"}} 1' in admin_page(console, "/metrics")

    del answers[b"a1"]
    for key, action, label in [("a", "redrive", "Redrive"), ("b", "discard", "Discard")]:
        form = f"action={action}&waiting-event={events[key]['target']['id']}+{app.name}&reason=test"
        assert f"{label} 1 event?" in admin_page(console, "/actions/confirm", form)
        assert admin_page(console, "/actions", form).startswith("200")
    app.await_applied(3)
    assert sorted(app.applied()) == ["a1", "a2", "b2"]


def test_redrive_on_events_acts_on_the_waiting_event(app: Application) -> None:
    answers = {b'"a1"': 422}
    app.serve(lambda request: answers.get(request.body) or app.apply(request))
    app.sql(f"""select outbox_append('a', '{app.name}', '"a1"')""")
    app.start("outbox-publisher")
    app.start_receiver()
    console = app.start_console()
    await_text(console, "/browse", 'data-state="parked"')

    answers.clear()
    fields = re.findall(r'<input type="(?:checkbox|hidden)" name="(.*?)" value="(.*?)"', admin_page(console, "/browse"))
    assert "Row 1" in admin_page(console, "/actions/confirm", urlencode([*fields, ("action", "republish")]))
    admin_page(console, "/actions", urlencode([*fields, ("action", "redrive"), ("reason", "test")]))
    app.await_applied(1)


def test_rejected_event_is_parked_on_every_page_and_counts_once(app: Application) -> None:
    answers = {b'"a1"': 422}
    app.serve(lambda request: answers.get(request.body) or app.apply(request))
    for event in ["a1", "a2", "b1"]:
        app.sql(f"""select outbox_append('{event[0]}', '{app.name}', '"{event}"')""")
    app.start("outbox-publisher")
    app.start_receiver()
    app.await_applied(1)
    until("the waiting events", lambda: app.waiting() == 2 and app.waiting("dead_letter_offset is not null"))
    console = app.start_console()
    await_text(console, "/", "1 parked")
    until("the dead letter", lambda: failures(console)["dead_letters"])

    def states(path: str) -> list[str]:
        return re.findall(f'{app.name} <span data-state="(.*?)"', admin_page(console, path))

    assert states("/browse") == ["applied", "queued", "parked"]
    assert states("/browse?state=parked") == states("/find?q=1") == ["parked"]
    assert f"{app.name}: parked" in app.run("brewctl outbox find 1")
    assert '"outcome": "dead-lettered"' in app.run("brewctl outbox find 1 --json")
    pipeline = admin_page(console, "/")
    assert "1 dead letter" not in pipeline and "Dead letters</a></dt><dd>0<" in pipeline

    page = admin_page(console, "/find?q=1")
    assert "1 failed attempt," in page and "0 failed" not in page
    [target] = re.findall('name="waiting-event" value="(.*?)"', page)
    assert f"`brewctl inbox` is {target.split()[0]}\n" in app.run("brewctl outbox find 1")
    answers.clear()
    admin_page(console, "/actions", f"action=redrive&reason=test&waiting-event={target}")
    app.run(f"brewctl outbox find a --applied-by {app.name}")
    assert states("/browse") == ["applied"] * 3


def test_stopped_receiver_is_shown_and_controlled_after_confirmation(app: Application) -> None:
    app.sql(f"insert into inbox_consumers (consumer, topics) values ('{app.name}', '{{{app.name}}}')")
    app.send("a1")
    console = app.start_console()
    await_text(console, "/", f"{app.name}: not consuming")

    def control(action: str) -> str:
        form = f"source={app.name}&consumer={app.name}&action={action}"
        decisions = app.sql("select count(*) from inbox_decisions")
        assert f'value="{action}"' in admin_page(console, "/failures")
        assert "Nothing has changed yet" in admin_page(console, "/failures/consumer", form)
        assert admin_page(console, "/failures/consumer", f"{form}&reason=+").startswith("400")
        assert app.sql("select count(*) from inbox_decisions") == decisions

        page = admin_page(console, "/failures/consumer", f"{form}&reason=testing-{action}")
        assert f"testing-{action}" in admin_page(console, "/audit")
        return page

    assert f"{app.name}: paused" in control("pause")
    assert f'brew_consumer_paused{{group="{app.name}"}} 1' in admin_page(console, "/metrics")
    assert f"{app.name}: paused" not in control("resume")

    app.sql(f"""insert into inbox_offsets (consumer, consumer_group, topic, partition, next_offset, gap)
                values ('{app.name}', '{app.name}', '{app.name}', 0, 0, 'records expired')""")
    await_text(console, "/metrics", f'brew_consumer_gaps{{group="{app.name}"}} 1')
    assert f"{app.name}: gap" in admin_page(console, "/")
    assert f"{app.name}: gap" not in control("accept-gap")
    assert 'value="retire"' not in control("retire")


def test_dead_letter_of_a_consumer_with_an_empty_inbox_and_no_outbox_is_shown(app: Application) -> None:
    app.run(f"brewctl topics --topic {app.name} --consumer {app.name}")
    app.sql("drop table outbox, outbox_shard cascade; drop function outbox_set_source")
    app.producer.produce(
        f"{app.name}.{app.name}.dlq",
        b"a1",
        b"a",
        headers=[
            ("dead-letter-reason", "no such customer"),
            ("dead-letter-at", "2026-01-01T00:00:00Z"),
            ("dead-letter-origin", f"{app.name}/0/0"),
            ("dead-letter-consumer", app.name),
        ],
    )
    app.producer.flush()

    console = app.start_console()
    await_text(console, "/failures", f"Key <b>a</b> of {app.name}: no such customer")
    assert f"{app.name}: new dead letters" in admin_page(console, "/")
