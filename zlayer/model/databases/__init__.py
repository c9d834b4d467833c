"""The database servers that zlayer knows, with one module for each engine. `recognition.py` finds that of a service."""

from collections.abc import Mapping

from zlayer.model.databases import mongodb, mysql, postgres, redis
from zlayer.model.databases.traits import Traits
from zlayer.model.deployment import Engine

ENGINES: Mapping[Engine, Traits] = {
    "postgres": postgres.TRAITS,
    "mysql": mysql.TRAITS,
    "mongodb": mongodb.TRAITS,
    "redis": redis.TRAITS,
}
MARKERS = {traits.marker: engine for engine, traits in ENGINES.items() if traits.marker}
ACCOUNTS = {variable: account for traits in ENGINES.values() for variable, account in traits.accounts.items()}
OWN_FOLDERS = tuple(traits.folder for traits in ENGINES.values() if traits.owns_folder)
