"""Two services with separate databases, in one process for brevity. Needs Flask, psycopg 3 and psycopg-pool."""

import hmac
import os
from typing import Any

import psycopg
from flask import Flask, abort, request
from psycopg.types.json import Jsonb
from psycopg_pool import ConnectionPool

TOKEN = os.environ["BREW__HANDLER__TOKEN"].strip()
# `brewctl dev` sets this to the first handler's name: `loyalty`, or `rewards` after the rename.
LOYALTY = os.environ["CONSUMER_NAME"]
POOL: dict[str, Any] = {"open": True, "min_size": 1, "max_size": 16, "kwargs": {"options": "-c statement_timeout=10s"}}

app = Flask(__name__)
ratings = ConnectionPool(os.environ["RATINGS_DATABASE_URL"], **POOL)
wallet = ConnectionPool(os.environ["WALLET_DATABASE_URL"], **POOL)


def accept(db: psycopg.Connection[Any], consumer: str) -> bool:
    return db.execute("select brew.inbox_accept(%s, %s)", [consumer, request.headers["ce-id"]]).fetchone() == (True,)


def read_rating() -> tuple[str, str, int]:
    """Returns the id, the customer and the stars."""
    event = request.get_json()
    match request.headers["ce-type"]:
        case "coffee.rated":
            return event["id"], event["customer"], event["stars"]
        case "coffee.rated.v2":
            return event["id"], event["customer"], event["percent"] // 20
        case _:
            abort(500, "unknown event type")


# The service `ratings`


@app.post("/ratings")
def rate() -> str:
    rating = request.get_json()
    with ratings.connection() as db:  # The end of this block commits.
        insert = "insert into ratings values (%(id)s, %(customer)s, %(stars)s) on conflict do nothing"
        if db.execute(insert, rating).rowcount == 0:
            return "already rated\n"

        event_type = "coffee.rated"
        if db.execute("select event_version from deployed").fetchone() == (2,):
            event_type = "coffee.rated.v2"
            rating["percent"] = rating.pop("stars") * 20
        db.execute("select brew.outbox_append(%s, 'ratings', %s, %s)", [rating["customer"], Jsonb(rating), event_type])
    return "rated\n"


@app.post("/events/points")
def award_points() -> str:
    rating, customer, _ = read_rating()
    event_id = request.headers["ce-id"]
    with ratings.connection() as db:
        if not accept(db, LOYALTY):
            return "duplicate"

        [(amount,)] = db.execute("select points from deployed")
        db.execute("insert into points (event_id, customer, amount) values (%s, %s, %s)", [event_id, customer, amount])
        db.execute(
            "select brew.outbox_follow_up(%s, %s, %s, 'points', %s, 'points.earned')",
            [LOYALTY, event_id, customer, Jsonb({"rating": rating, "customer": customer, "amount": amount})],
        )
        if db.execute("select brew.inbox_is_replay(%s, %s)", [LOYALTY, event_id]).fetchone() == (False,):
            db.execute("insert into emails (rating, customer) values (%s, %s)", [rating, customer])
    return "ok"


@app.post("/events/stats")
def count_stars() -> str:
    with ratings.connection() as db:
        if accept(db, "stats"):
            db.execute("insert into stats (rating, customer, stars) values (%s, %s, %s)", read_rating())
    return "ok"


# The service `wallet`


@app.post("/events/wallet")
def credit() -> str:
    with wallet.connection() as db:
        if accept(db, "wallet"):
            db.execute(
                """insert into credits (rating, customer, amount) values (%(rating)s, %(customer)s, %(amount)s)
                   on conflict (rating) do update set amount = excluded.amount""",
                request.get_json(),
            )
    return "ok"


@app.post("/events/badges")
def award_badge() -> str:
    rating, customer, _ = read_rating()
    with wallet.connection() as db:
        if accept(db, "badges"):
            db.execute("insert into badges values (%s, %s) on conflict (rating) do nothing", [rating, customer])
    return "ok"


# Both services


@app.get("/totals/<customer>")
def totals(customer: str) -> str:
    def total(pool: ConnectionPool, table: str, column: str) -> str:
        with pool.connection() as db:
            query = f"select coalesce(sum({column}), 0) from {table} where customer = %s"
            [(value,)] = db.execute(query.encode(), [customer])
        return f"{table} {value}"

    first = [total(ratings, "points", "amount"), total(ratings, "emails", "1"), total(ratings, "stats", "stars")]
    second = [total(wallet, "credits", "amount"), total(wallet, "badges", "1")]
    return f"ratings: {', '.join(first)}; wallet: {', '.join(second)}\n"


@app.before_request
def check_token() -> tuple[str, int] | None:
    """Only the receivers may post events."""
    authorization = request.headers.get("authorization", "")
    has_token = TOKEN and hmac.compare_digest(authorization.encode(), f"Bearer {TOKEN}".encode())
    if request.path.startswith("/events") and not has_token:
        return "wrong token", 401
    return None


with ratings.connection() as setup:
    setup.execute("""
        create table if not exists deployed as select 10 as points, 1 as event_version;
        create table if not exists ratings (id text primary key, customer text not null, stars integer not null);
        create table if not exists points (event_id uuid not null, customer text not null, amount integer not null);
        create table if not exists emails (rating text not null, customer text not null);
        create table if not exists stats (id serial, rating text not null, customer text not null, stars integer)""")
with wallet.connection() as setup:
    setup.execute("""
        create table if not exists credits (rating text primary key, customer text not null, amount integer not null);
        create table if not exists badges (rating text primary key, customer text not null)""")

if __name__ == "__main__":
    app.run(port=8000)
