"""Tests that the example handlers are safe to deploy, and the recipe for an external API."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any
from uuid import uuid4

import httpx
import psycopg
import pytest

from harness.application import COMMANDS, HANDLERS, TOKEN, Application, Request
from harness.installation import page, until
from harness.network import HOST

RECEIVER_TIMEOUT_SECONDS = 30


def post(app: Application, example: str, event_id: str, token: str | None = TOKEN) -> int:
    body: Any = {"id": event_id}
    headers = {"ce-id": event_id, "content-type": "application/json"}
    if example.endswith("-batch"):
        body = [{"id": event_id, "data": body}]
        headers["content-type"] = "application/cloudevents-batch+json"
    if token is not None:
        headers["authorization"] = f"Bearer {token}"

    with httpx.Client(timeout=RECEIVER_TIMEOUT_SECONDS, trust_env=False) as client:
        return client.post(app.handler_url, content=json.dumps(body), headers=headers).status_code


@pytest.mark.parametrize("example", COMMANDS)
def test_example_checks_the_token_and_gives_up_on_a_lock(app: Application, example: str) -> None:
    app.start(COMMANDS[example])
    until("the handler", lambda: page(f"{HOST}:{app.port}", "/"))
    assert [post(app, example, "forged", token) for token in (None, "wrong", f"{TOKEN}x")] == [401] * 3

    blocked = [str(uuid4()) for _ in range(3)]
    with psycopg.connect(app.url) as holder, ThreadPoolExecutor(len(blocked)) as threads:
        holder.execute("select inbox_accept_batch(%s, %s)", (app.name, blocked))
        answers = threads.map(lambda event_id: post(app, example, event_id), blocked)
        assert post(app, example, "healthy") < 300
        assert list(answers) == [500] * len(blocked)
    assert app.applied() == ["healthy"]


def test_external_api_acts_once_for_each_event(app: Application) -> None:
    provider = app.enter_context(Application(app.supervisor.logs))
    # The provider acts on the first call with a key, even if its answer is then late or an error.
    keys: dict[str, set[str]] = {}
    faults: dict[str, list[int | None]] = {"slow": [None], "busy": [429, 503], "bad": [400]}
    ended = Event()
    provider.callback(ended.set)

    def answer(request: Request) -> int:
        rating = json.loads(request.body)["id"]
        keys.setdefault(rating, set()).add(request.headers["idempotency-key"])
        fault = faults[rating].pop() if faults[rating] else 200
        if fault is None:
            ended.wait(RECEIVER_TIMEOUT_SECONDS)
        return fault or 200

    provider.serve(answer, echoes=True)
    app.start(f"{sys.executable} {HANDLERS}/handle_external.py", PROVIDER_URL=f"http://{HOST}:{provider.port}")
    app.start("outbox-publisher")
    app.start_receiver()
    for rating in faults:
        app.sql(f"""select outbox_append('{rating}', '{app.name}', '{{"id": "{rating}"}}')""")

    app.await_applied(2)
    until("the rejection", lambda: app.waiting("is_parked"))
    assert sorted(app.applied()) == ["busy", "slow"]
    assert len(provider.requests) == 6
    assert len(set.union(*keys.values())) == len(faults)
    assert "the provider answered 400" in app.dead_letters()[0]
