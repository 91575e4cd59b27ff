"""A handler for inbox-receiver. Needs Flask, psycopg 3 and psycopg-pool. See ../receiver.md."""

import os

import psycopg
from flask import Flask, request
from psycopg.types.json import Jsonb
from psycopg_pool import ConnectionPool

NAME = os.environ["CONSUMER_NAME"]
app = Flask(__name__)
pool = ConnectionPool(os.environ["DATABASE_URL"], open=True)


@app.post("/events")
def handle() -> tuple[str, int]:
    rating = request.get_json()  # Flask answers 400 or 415 if the body is not JSON.
    event_id = request.headers["ce-id"]
    try:
        with pool.connection() as database:  # The end of this block commits.
            if database.execute("select inbox_accept(%s, %s)", (NAME, event_id)).fetchone() == (True,):
                database.execute("insert into ratings_seen (id) values (%s)", (rating["id"],))
                if topic := os.environ.get("FOLLOW_UP_TOPIC"):
                    trace = {name: request.headers[name] for name in ["traceparent"] if name in request.headers}
                    database.execute(
                        "select outbox_follow_up(%s, %s, %s, %s, %s, 'points.earned', %s)",
                        (NAME, event_id, rating["customer"], topic, Jsonb({"id": rating["id"]}), Jsonb(trace)),
                    )
    except (KeyError, TypeError, psycopg.DataError, psycopg.IntegrityError) as error:
        return repr(error), 422
    return "", 204


app.run(port=int(os.environ["PORT"]))
