import os

from alembic import context
from ratings import Base, engine_for


def include_name(name: str | None, kind: str, _parents: object) -> bool:
    """With include_schemas, autogenerate would otherwise plan to drop Brew's tables."""
    return not (kind == "schema" and name == "brew")


with engine_for(os.environ["DATABASE_URL"]).connect() as connection:
    context.configure(connection, target_metadata=Base.metadata, include_schemas=True, include_name=include_name)
    with context.begin_transaction():
        context.run_migrations()
