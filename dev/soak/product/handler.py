"""A service of the chain. Usage: handler.py NAME PORT CONTROL_FILE [NEXT_TOPIC]

The control file is JSON. It has the primary's URL, and the fault of each faulty key.
The fault `fail-once` concerns all keys, so it is stored under `*`.
"""

import json
import logging
import random
import sys
import time
from functools import cache
from pathlib import Path
from threading import Timer
from typing import Any

import psycopg
from flask import Flask, request
from psycopg.types.json import Jsonb

NAME, PORT, CONTROL_FILE, *NEXT_TOPICS = sys.argv[1:]
# The receiver waits two seconds for proof, so some late commits are in time.
MAX_LATE_SECONDS = 3
# On two busy cores, a request takes up to 0.2 s anyway. A shorter delay would need more events than a key can
# catch up on.
SLOW_EVENT_SECONDS = 0.5
# The receiver retries a failure from memory only if it took less than a second.
SLOW_FAILURE_SECONDS = 3
EVENTS_PER_SINGLE_FAILURE = 50

app = Flask(__name__)
failed_ids: set[str] = set()


@app.post("/events")
def handle() -> tuple[str, int]:
    body = json.loads(request.get_data())
    is_batch = isinstance(body, list)
    events = {event["id"]: event["data"] for event in body} if is_batch else {request.headers["ce-id"]: body}

    while "hang" in (faults := {control()["faults"].get(event["key"]) for event in events.values()}):
        time.sleep(0.5)
    for event in events.values():
        if event.get("poisons") == NAME:
            return f"poisoned {event['key']}/{event['number']}", 422
    if faults & {"reject", "fail"}:
        return "an injected fault", 422 if "reject" in faults else 500
    if "fail-slowly" in faults or take_single_failure(events):
        time.sleep(SLOW_FAILURE_SECONDS)
        return "the provider timed out", 500
    if "apply-slowly" in faults:
        time.sleep(SLOW_EVENT_SECONDS)
    if "commit-late" in faults:
        Timer(random.uniform(0, MAX_LATE_SECONDS), apply, [events]).start()
        return "", 204

    try:
        apply(events)
    except psycopg.OperationalError as error:
        return str(error), 503
    return "", 204


def control() -> Any:
    return json.loads(Path(CONTROL_FILE).read_text())


def take_single_failure(events: dict[str, Any]) -> bool:
    """Returns whether the request must fail. No event causes that twice, so its first retry succeeds."""
    if control()["faults"].get("*") != "fail-once":
        return False

    chosen = {
        event_id
        for event_id, event in events.items()
        if event["number"] % EVENTS_PER_SINGLE_FAILURE == 0 and event_id not in failed_ids
    }
    failed_ids.update(chosen)
    return bool(chosen)


@cache
def idle_connections(_url: str) -> list[psycopg.Connection]:
    """A pool would back off after an outage, which the judge would take for a stall in Brew."""
    return []


def apply(events: dict[str, Any]) -> None:
    url = control()["url"]
    try:
        database = idle_connections(url).pop()
    except IndexError:
        database = psycopg.connect(url, autocommit=True)

    with database.transaction():
        for (event_id,) in database.execute("select inbox_accept_batch(%s, %s)", (NAME, list(events))):
            event = events[event_id] | {"padding": ""}
            database.execute("insert into effects (key, number) values (%(key)s, %(number)s)", event)
            for topic in NEXT_TOPICS:
                follow_up = (NAME, event_id, event["key"], topic, Jsonb(event))
                database.execute("select outbox_follow_up(%s, %s, %s, %s, %s)", follow_up)
    idle_connections(url).append(database)


logging.getLogger("werkzeug").setLevel(logging.WARNING)
app.run(port=int(PORT))
