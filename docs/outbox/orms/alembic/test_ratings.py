import os
import subprocess
import sys
from uuid import uuid4

import pytest
from ratings import Rating, engine_for, rate
from sqlalchemy import Engine, text
from sqlalchemy.orm import Session


@pytest.fixture(scope="session")
def engine() -> Engine:
    url = os.environ["TEST_DATABASE_URL"]
    separator = "&" if "?" in url else "?"
    subprocess.run(["brewctl", "migrate", "--url", f"{url}{separator}schema=brew"], check=True)

    environment = os.environ | {"DATABASE_URL": url}
    subprocess.run([sys.executable, "-m", "alembic", "upgrade", "head"], env=environment, check=True)
    return engine_for(url)


def events(session: Session, rating_id: str) -> list[object]:
    return list(session.scalars(text("select payload from brew.outbox where payload->>'id' = :id"), {"id": rating_id}))


def test_commit_keeps_the_rating_and_the_event(engine: Engine) -> None:
    rating_id = str(uuid4())
    with Session(engine) as session, session.begin():
        rate(session, rating_id, "customer-7", 5)

    with Session(engine) as session:
        assert session.get(Rating, rating_id)
        assert events(session, rating_id) == [{"id": rating_id, "customer": "customer-7", "stars": 5}]


def test_rollback_discards_the_rating_and_the_event(engine: Engine) -> None:
    rating_id = str(uuid4())
    with Session(engine) as session:
        rate(session, rating_id, "customer-7", 5)
        assert events(session, rating_id)

        session.rollback()
        assert session.get(Rating, rating_id) is None
        assert events(session, rating_id) == []
