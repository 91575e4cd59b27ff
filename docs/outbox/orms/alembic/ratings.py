import json

from sqlalchemy import Engine, create_engine, make_url, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    pass


class Rating(Base):
    __tablename__ = "rating"

    id: Mapped[str] = mapped_column(primary_key=True)
    customer: Mapped[str]
    stars: Mapped[int]


def engine_for(url: str) -> Engine:
    return create_engine(
        make_url(url).set(drivername="postgresql+psycopg"),
        # Keeps SQLAlchemy out of the schema brew, even if the role is also named brew.
        connect_args={"options": "-c search_path=public"},
    )


def append(session: Session, aggregate_id: str, topic: str, payload: dict[str, object], event_type: str) -> None:
    session.flush()  # Writes the pending rows first, so that their locks precede the append.
    session.execute(
        text("select brew.outbox_append(:aggregate_id, :topic, cast(:payload as jsonb), :event_type)"),
        {"aggregate_id": aggregate_id, "topic": topic, "payload": json.dumps(payload), "event_type": event_type},
    )


def rate(session: Session, rating_id: str, customer: str, stars: int) -> None:
    session.merge(Rating(id=rating_id, customer=customer, stars=stars))
    append(session, customer, "ratings", {"id": rating_id, "customer": customer, "stars": stars}, "coffee.rated")
