"""The Flask handler that bench_batches.py runs under gunicorn. It accepts single events and batches."""

import os

from flask import Flask, request
from psycopg_pool import ConnectionPool
from rating_effects import apply_batch, apply_one

app = Flask(__name__)
pool = ConnectionPool(os.environ["DATABASE_URL"], min_size=int(os.environ["THREADS"]), open=True)


@app.post("/events")
def handle() -> tuple[str, int]:
    body = request.get_json()
    try:
        with pool.connection() as database:
            if request.mimetype == "application/cloudevents-batch+json":
                apply_batch(database, {event["id"]: event["data"] for event in body})
            else:
                apply_one(database, request.headers["ce-id"], body)
    except KeyError as error:
        return repr(error), 422
    return "", 204


pool.wait()
print("worker is ready", flush=True)
