"""The table of records."""

from alembic import op
from sqlalchemy import Column, Text

revision = "1"
down_revision = None


def upgrade():
    op.create_table("records", Column("name", Text, primary_key=True))
