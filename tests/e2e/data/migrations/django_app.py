"""Runs Django's own migrations and one with the usual extensions, also in the database that its tests create."""

import os
import sys
from pathlib import Path
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection

MIGRATION = """
from django.contrib.postgres.operations import CreateExtension
from django.db import migrations
NAMES = "hstore pg_trgm citext unaccent btree_gin btree_gist bloom pgcrypto postgis vector pg_stat_statements".split()
class Migration(migrations.Migration):
    operations = [*map(CreateExtension, NAMES), migrations.RunSQL("create table items (taste vector(2), at geometry)")]
"""

(folder := Path("/srv/shop/migrations")).mkdir(parents=True)
(folder / "__init__.py").touch()
(folder / "0001_initial.py").write_text(MIGRATION)
sys.path.append("/srv")
url = urlsplit(os.environ["DATABASE_URL"])
login = {"HOST": url.hostname, "USER": url.username, "PASSWORD": url.password, "NAME": url.path[1:]}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **login}},
    INSTALLED_APPS=["shop", *(f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions", "postgres"))],
)
django.setup()
call_command("migrate")
connection.creation.create_test_db(serialize=False)
connection.creation.destroy_test_db(login["NAME"])
