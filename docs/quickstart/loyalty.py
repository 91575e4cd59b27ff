"""Adds a second consumer to app.py. It answers a five-star rating with a follow-up event, and applies that too."""

from app import app, transaction
from flask import request


@app.post("/events/loyalty")
def award_bonus() -> str:
    event = request.get_json()
    event_id = request.headers["ce-id"]
    with transaction() as db:
        if db.execute("select brew.inbox_accept('loyalty', %s)", [event_id]).fetchone() == (False,):
            return "duplicate"

        if request.headers["ce-type"] == "coffee.rated" and event["stars"] == 5:
            db.execute(
                """select brew.outbox_follow_up('loyalty', %(cause)s, %(customer)s, 'bonuses',
                                                jsonb_build_object('customer', %(customer)s::text), 'bonus.earned')""",
                {"cause": event_id, "customer": event["customer"]},
            )
        elif request.headers["ce-type"] == "bonus.earned":
            db.execute("insert into points (customer, amount) values (%s, 100)", [event["customer"]])
    return "ok"


app.run(port=8000)
