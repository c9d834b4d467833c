"""Redis and Valkey. They read their password at each start, so their data has no account."""

from zlayer.model.databases.traits import Traits

TRAITS = Traits(
    product="Redis",
    port=6379,
    images={"redis": "", "valkey": ""},
    versions={"redis": ("Redis", "REDIS_VERSION"), "valkey": ("Valkey", "VALKEY_VERSION")},
    servers=("redis-server", "valkey-server"),
    folder="/data",
    describe='exec "$(command -v valkey-server || echo redis-server)" --version',
)
