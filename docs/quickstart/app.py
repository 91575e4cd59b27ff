"""Writes an event for each rating, and awards points when the event arrives. Needs Flask and psycopg 3."""

import hmac
import os
from typing import Any

import psycopg
from flask import Flask, request
from psycopg.types.json import Jsonb

TOKEN = os.environ["BREW__HANDLER__TOKEN"].strip()
app = Flask(__name__)


def transaction() -> psycopg.Connection[Any]:
    """The end of a `with` block commits. Use your application's connection pool instead."""
    db = psycopg.connect(os.environ["DATABASE_URL"], connect_timeout=5)
    db.execute("set local statement_timeout = '10s'")
    return db


@app.post("/ratings")
def rate() -> str:
    rating = request.get_json()
    with transaction() as db:
        db.execute("insert into ratings (id, stars) values (%s, %s)", [rating["id"], rating["stars"]])
        db.execute("select brew.outbox_append(%s, 'ratings', %s, 'coffee.rated')", [rating["customer"], Jsonb(rating)])
    return "rated\n"


@app.post("/events")
def award_points() -> str:
    rating = request.get_json()
    with transaction() as db:
        if db.execute("select brew.inbox_accept('app', %s)", [request.headers["ce-id"]]).fetchone() == (True,):
            db.execute("insert into points (customer, amount) values (%s, 10)", [rating["customer"]])
    return "ok"


@app.get("/points/<customer>")
def points(customer: str) -> str:
    with transaction() as db:
        [(total,)] = db.execute("select coalesce(sum(amount), 0) from points where customer = %s", [customer])
    return f"{total}\n"


@app.before_request
def check_token() -> tuple[str, int] | None:
    """Only the receiver may post events."""
    authorization = request.headers.get("authorization", "")
    has_token = TOKEN and hmac.compare_digest(authorization.encode(), f"Bearer {TOKEN}".encode())
    if request.path.startswith("/events") and not has_token:
        return "wrong token", 401
    return None


@app.errorhandler(psycopg.Error)
def report(error: psycopg.Error) -> tuple[str, int]:
    """The receiver shows this text, and retries the event."""
    return error.diag.message_primary or "the database is unavailable", 500


with transaction() as setup:
    setup.execute("create table if not exists ratings (id text primary key, stars integer not null)")
    setup.execute("create table if not exists points (customer text not null, amount integer not null)")

if __name__ == "__main__":
    app.run(port=8000)
