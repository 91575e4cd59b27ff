"""Create the table rating."""

import sqlalchemy as sa
from alembic import op

revision = "0001"
down_revision = None


def upgrade() -> None:
    op.create_table(
        "rating",
        sa.Column("id", sa.String, primary_key=True),
        sa.Column("customer", sa.String, nullable=False),
        sa.Column("stars", sa.Integer, nullable=False),
    )


def downgrade() -> None:
    op.drop_table("rating")
