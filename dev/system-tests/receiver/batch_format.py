"""Lets a test's handler read a batch as a list of single requests."""

import json
from base64 import b64decode

from harness.application import Request

BATCH_TYPE = "application/cloudevents-batch+json"


def events_of(request: Request) -> list[Request]:
    """Keeps only ids and binary payloads, which suffices for `Application.send` and `Application.apply`."""
    if request.headers["content-type"] != BATCH_TYPE:
        return [request]

    events = json.loads(request.body)
    return [Request({"ce-id": event["id"]}, b64decode(event.get("data_base64", ""))) for event in events]
