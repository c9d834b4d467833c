"""The apps of the suite, each with its client."""

from apps.clients.database_edits import DatabaseEdits, MySqlEdits
from apps.clients.databases import MongoDb, MongoDbReplicaSet, MySql, Postgres16, Postgres17, Postgres18, Redis
from apps.clients.django import Django
from apps.clients.failed_migrations import FailedMigrations
from apps.clients.frameworks import Drivers, Frameworks
from apps.clients.gitea import Gitea
from apps.clients.messages import Mosquitto, Postfix
from apps.clients.minio import Minio, MinioCluster
from apps.clients.node import NextJs, NodeRed
from apps.clients.previews import Previews
from apps.clients.short_forms import Databases, Shop
from apps.clients.uploads import UPLOADS
from apps.clients.vite import Vite
from apps.clients.wordpress import WordPress

# The order of their turns: those that take longest come first.
_CLASSES = (Previews, MongoDb, Gitea, WordPress, MinioCluster, NodeRed, Django, MySql, MongoDbReplicaSet, NextJs)
_CLASSES += (Minio, Shop, Databases, Vite, Postgres16, Postgres17, Postgres18, Redis, Postfix, Mosquitto)
_CLASSES += (FailedMigrations, MySqlEdits, DatabaseEdits, Frameworks, Drivers, *UPLOADS)
APPS = {app.name: app for app in _CLASSES}
