"""The ports of well-known database servers. Pure."""

import re

from zlayer.model.databases import ENGINES
from zlayer.model.databases.recognition import find_image

# Port → the product, and the last parts of its images' names: servers whose data zlayer treats as plain files
_DATABASES = {
    1433: ("SQL Server", "azure-sql-edge"),
    5672: ("RabbitMQ", "rabbitmq"),
    6379: ("Redis", "dragonfly keydb redis-stack redis-stack-server"),
    8123: ("ClickHouse", "clickhouse-server"),
    9042: ("Cassandra", "cassandra"),
    9200: ("Elasticsearch", "elasticsearch opensearch"),
    11211: ("Memcached", "memcached"),
}
_PORTS = {name: port for port, (_, names) in _DATABASES.items() for name in names.split()}
ENGINE_PORTS = {traits.port: engine for engine, traits in ENGINES.items()}
_OF_OTHERS = (8123,)  # Home Assistant has the same port


def database_port(image: str) -> int | None:
    """Return the usual port of a database's image, or None."""
    engine = find_image(image)[0]
    return ENGINES[engine].port if engine else _PORTS.get(re.split(r"[:@]", image.rpartition("/")[2])[0])


def database_name(image: str, port: int) -> str:
    """Return the database that the image or else the port stands for; empty: none."""
    usual = database_port(image) or (port if port not in _OF_OTHERS else 0)
    return ENGINES[ENGINE_PORTS[usual]].product if usual in ENGINE_PORTS else _DATABASES.get(usual, ("",))[0]
