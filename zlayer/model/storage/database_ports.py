"""The ports of well-known database servers. Pure."""

import re

# Port → the product, and the last parts of its images' names
_DATABASES = {
    1433: ("SQL Server", "azure-sql-edge"),
    3306: ("MySQL", "mariadb mysql mysql-server percona-server"),
    5432: ("PostgreSQL", "pgvector postgis postgres postgresql timescaledb timescaledb-ha"),
    5672: ("RabbitMQ", "rabbitmq"),
    6379: ("Redis", "dragonfly keydb redis redis-stack redis-stack-server valkey"),
    8123: ("ClickHouse", "clickhouse-server"),
    9042: ("Cassandra", "cassandra"),
    9200: ("Elasticsearch", "elasticsearch opensearch"),
    11211: ("Memcached", "memcached"),
    27017: ("MongoDB", "mongo mongodb"),
}
_PORTS = {name: port for port, (_, names) in _DATABASES.items() for name in names.split()}
_OF_OTHERS = (8123,)  # Home Assistant has the same port


def database_port(image: str) -> int | None:
    """Return the usual port of a database's image, or None."""
    return _PORTS.get(re.split(r"[:@]", image.rpartition("/")[2])[0])


def database_name(image: str, port: int) -> str:
    """Return the database that the image or else the port stands for; empty: none."""
    usual = database_port(image) or (port if port not in _OF_OTHERS else 0)
    return _DATABASES[usual][0] if usual in _DATABASES else ""
